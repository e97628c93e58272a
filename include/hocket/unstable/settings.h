/* SPDX-License-Identifier: Apache-2.0
 *
 * The library's value parsers and settings table, for the bindings.
 * docs/reference/environment.md gives the syntax. Parsers return 1, or 0 for invalid text. Returned
 * strings are static. */
#ifndef HOCKET_SETTINGS_H
#define HOCKET_SETTINGS_H

#include <hocket/hocket.h>

#ifdef __cplusplus
extern "C" {
#endif

/* Returns whether `text` spells `name`. */
HK_API int hk_tool_name_is(const char *text, const char *name);
HK_API int hk_tool_switch(const char *text, int *on);
HK_API int hk_tool_size(const char *text, uint64_t *bytes);
HK_API int hk_tool_time(const char *text, uint64_t *us);
/* Returns "off", "auto" or the name of the wire format that `text` spells; NULL if it is none. */
HK_API const char *hk_tool_wire_name(const char *text);
/* Returns the memory that the machine and the limits of this process's cgroups leave. */
HK_API uint64_t hk_tool_available_bytes(void);

/* Returns the choice that `text` spells for a variable with a fixed list of choices, or NULL. */
HK_API const char *hk_tool_setting_choice(const char *variable, const char *text);

/* Returns the codec that `wire` selects for `op` on this communicator, the same on all ranks. Or
 * returns NULL, and sets `why` to a static text. */
HK_API const char *hk_tool_codec(hk_comm *comm, const char *op, const char *wire, const char **why);

#ifdef __cplusplus
}
#endif
#endif

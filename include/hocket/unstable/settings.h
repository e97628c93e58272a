/* SPDX-License-Identifier: Apache-2.0
 *
 * The library's value parsers and settings table, for tools and bindings.
 * docs/reference/environment.md gives the syntax. Parsers return 1, or 0 for invalid text. Returned
 * strings are static. */
#ifndef HOCKET_SETTINGS_H
#define HOCKET_SETTINGS_H

#include <hocket/unstable/plan.h>

#ifdef __cplusplus
extern "C" {
#endif

/* Returns whether `text` spells `name`. */
HK_API int hk_tool_name_is(const char *text, const char *name);
HK_API int hk_tool_switch(const char *text, int *on);
HK_API int hk_tool_integer(const char *text, uint64_t low, uint64_t high, uint64_t *value);
HK_API int hk_tool_real(const char *text, double *value);
HK_API int hk_tool_size(const char *text, uint64_t *bytes);
/* A number without a unit is multiplied by the given one. */
HK_API int hk_tool_duration(const char *text, double unit_us, double *us);
HK_API int hk_tool_bandwidth(const char *text, double unit_bytes_per_s, double *bytes_per_s);
/* Returns "off", "auto" or the name of the wire format that `text` spells; NULL if it is none. */
HK_API const char *hk_tool_wire_name(const char *text);
/* Returns the memory that the machine and the limits of this process's cgroups leave. */
HK_API uint64_t hk_tool_available_bytes(void);

/* Completes entry i of hk_tool_setting_at. Returns 0 after the last one. */
typedef struct hk_tool_setting_details {
    const char *default_value; /* NULL: none */
    const char *field;         /* of hk_config that overrides the variable; NULL: none */
    int must_agree;            /* all ranks need the same value */
} hk_tool_setting_details;
HK_API int hk_tool_setting_details_at(size_t i, hk_tool_setting_details *details);
/* Returns the choice that `text` spells for a variable with a fixed list of choices, or NULL. */
HK_API const char *hk_tool_setting_choice(const char *variable, const char *text);

/* Calls `visit` for each link rate in the file of HOCKET_TUNE; `host` is valid during the call.
 * Logs a warning for each line of the tune file that is not understood. */
typedef void hk_tool_link_fn(const char *host, uint32_t mb_per_s, void *arg);
HK_API void hk_tool_tuned_links(hk_tool_link_fn *visit, void *arg);
/* Works as hk_tool_tuned_write, but replaces only choices that overlap the `measured` cases. */
HK_API int hk_tool_tuned_merge(const char *path, const hk_tool_tuned *measured, size_t n_measured,
                               const hk_tool_tuned *choices, size_t n, char error[HK_TOOL_TEXT]);

#ifdef __cplusplus
}
#endif
#endif

/* SPDX-License-Identifier: Apache-2.0
 * Exports the value parsers and the settings table to the bindings. */
#include "codec/codec.h"
#include "os/env.h"
#include "os/os.h"

#include <hocket/unstable/settings.h>

HK_API int hk_tool_name_is(const char *text, const char *name) { return hki_name_is(text, name); }
HK_API int hk_tool_size(const char *text, uint64_t *bytes) { return hki_parse_size(text, bytes); }
HK_API int hk_tool_time(const char *text, uint64_t *us) { return hki_parse_time(text, us); }
HK_API uint64_t hk_tool_available_bytes(void) { return hki_available_bytes(); }

HK_API int hk_tool_switch(const char *text, int *on)
{
    if (!hki_is_on(text) && !hki_is_off(text)) return 0;
    *on = hki_is_on(text);
    return 1;
}

HK_API const char *hk_tool_wire_name(const char *text) { return hki_wire_name(text); }

HK_API const char *hk_tool_setting_choice(const char *variable, const char *text)
{
    const hki_setting *s = hki_setting_find(variable);
    uint64_t index;
    return s && s->choices && hki_setting_parse(s, text, &index) ? s->choices[index] : NULL;
}

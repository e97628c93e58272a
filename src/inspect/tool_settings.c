/* SPDX-License-Identifier: Apache-2.0
 * Exports the value parsers and the settings table to tools. */
#include "codec/codec.h"
#include "os/env.h"
#include "os/os.h"

#include <hocket/unstable/settings.h>

HK_API int hk_tool_name_is(const char *text, const char *name) { return hki_name_is(text, name); }
HK_API int hk_tool_real(const char *text, double *value) { return hki_parse_real(text, value); }
HK_API int hk_tool_size(const char *text, uint64_t *bytes) { return hki_parse_size(text, bytes); }
HK_API uint64_t hk_tool_available_bytes(void) { return hki_available_bytes(); }

HK_API int hk_tool_switch(const char *text, int *on)
{
    if (!hki_is_on(text) && !hki_is_off(text)) return 0;
    *on = hki_is_on(text);
    return 1;
}

HK_API int hk_tool_integer(const char *text, uint64_t low, uint64_t high, uint64_t *value)
{
    return hki_parse_integer(text, low, high, value);
}

HK_API int hk_tool_duration(const char *text, double unit_us, double *us)
{
    return hki_parse_duration(text, unit_us, us);
}

HK_API int hk_tool_bandwidth(const char *text, double unit_bytes_per_s, double *bytes_per_s)
{
    return hki_parse_bandwidth(text, unit_bytes_per_s, bytes_per_s);
}

HK_API const char *hk_tool_wire_name(const char *text) { return hki_wire_name(text); }

HK_API int hk_tool_setting_at(size_t i, hk_tool_setting *setting)
{
    const hki_setting *s = hki_setting_at(i);
    if (s) *setting = (hk_tool_setting){s->name, hki_setting_values(s), s->help, hki_env(s->name)};
    return s != NULL;
}

HK_API int hk_tool_setting_details_at(size_t i, hk_tool_setting_details *details)
{
    const hki_setting *s = hki_setting_at(i);
    if (s) *details = (hk_tool_setting_details){s->default_value, s->field, s->must_agree};
    return s != NULL;
}

HK_API const char *hk_tool_setting_choice(const char *variable, const char *text)
{
    const hki_setting *s = hki_setting_find(variable);
    uint64_t index;
    return s && s->choices && hki_setting_parse(s, text, &index) ? s->choices[index] : NULL;
}

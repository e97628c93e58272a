/* SPDX-License-Identifier: Apache-2.0
 * Tests the parsers of typed values: what each spelling means, and what is rejected. */
#include "base/value.h"
#include "test.h"

#include <stdio.h>

#define REJECTED 424242 /* the output is left as it was */

typedef bool value_parser(const char *, uint64_t *);

/* Checks each of the spellings, which '|' separates, as it is and as an editor may pad it. */
static void expect(value_parser *parse, uint64_t expected, const char *spellings)
{
    char list[512], padded[128], *rest = list;
    snprintf(list, sizeof list, "%s", spellings);
    for (const char *text; (text = strsep(&rest, "|"));) {
        snprintf(padded, sizeof padded, "\xef\xbb\xbf\t%s\xc2\xa0 \r\n", text);
        for (int pad = 0; pad < 2; pad++) {
            uint64_t value = REJECTED;
            if (parse(pad ? padded : text, &value) != (expected != REJECTED) || value != expected)
                fail_msg("'%s' is %llu", text, (unsigned long long)value);
        }
    }
}

static void durations(void **state)
{
    expect(hki_parse_time, 5000000, "5|+5|5.|5s|5 s|5S|5sec|5 Seconds|5e3ms|0x5");
    expect(hki_parse_time, 250000, "0.25|.25 s|250ms|250 MS");
    expect(hki_parse_time, 7, "7us|7.9us|7 \xc2\xb5s|7000ns");
    expect(hki_parse_time, 1001000, "1.001");
    expect(hki_parse_time, 120000000, "2m|2min|2 minutes");
    expect(hki_parse_time, 5400000000, "1.5h|1h30m|1 hour 30 min|0.0625d");
    expect(hki_parse_time, 0, "0|0s");
    expect(hki_parse_time, REJECTED,
           "|s|-1|nan|inf|1e300|1000000000000h|1,5|1 000|1m30|1s1s|1s1m|1m-1s|5 months|5MB");
}

static void rates(void **state)
{
    expect(hki_parse_rate, 125000000,
           "1gbit|1Gbit|1 GBIT/S|1Gbps|1gbps|1GBPS|1 Gb/s|1000mbit|0.001tbit|1e9 bits/sec|"
           "125M|125 m|125MB|125 MB/s|125mb/s|125MBps|125 Mbytes/s|0.125G|125000000");
    expect(hki_parse_rate, 1500, "1.5K|12kbit");
    expect(hki_parse_rate, 1 << 20, "1MiB/s|8 Mibit");
    expect(hki_parse_rate, REJECTED, "|0|gbit|-5M|1bit|1,5M|1gbit/h|5s|5ps|inf|1e18");
}

static void sizes(void **state)
{
    expect(hki_parse_size, 16 << 20, "16M|16m|16MB|16mb|16 M|16MiB|16Mi|16384K|16777216 bytes");
    expect(hki_parse_size, 3 << 19, "1.5M");
    expect(hki_parse_size, 1126, "1.1K");
    expect(hki_parse_size, 1000, "1000|01000|1e3|1000B");
    expect(hki_parse_size, UINT64_MAX, "18446744073709551615");
    expect(hki_parse_size, REJECTED,
           "|M|-1|1.5|0.0001K|1,5M|12Q|16Mbit|16MM|16iB|nan|18446744073709551616|16777216T");
}

static bool parse_count(const char *text, uint64_t *n) { return hki_parse_integer(text, 2, 64, n); }

static void integers(void **state)
{
    expect(parse_count, 10, "10|+10|010");
    expect(parse_count, REJECTED, "|1|65|-10|1 0|2.5|8x|18446744073709551626");
}

static bool parse_width(const char *text, uint64_t *width)
{
    uint64_t first, last;
    if (!hki_parse_range(text, &first, &last)) return false;
    *width = last - first;
    return true;
}

static void ranges(void **state)
{
    expect(parse_width, 1024, "0-1024|1K - 2 KiB|1:1025");
    expect(parse_width, REJECTED, "|5|5-|-5|6-5|1-2-3");
}

static bool parse_flag(const char *text, uint64_t *flag)
{
    if (!hki_is_on(text) && !hki_is_off(text)) return false;
    *flag = hki_is_on(text);
    return true;
}

static void switches(void **state)
{
    expect(parse_flag, 1, "1|on|ON|True|yes|Y|enabled");
    expect(parse_flag, 0, "0|off|Off|FALSE|no|None|disable");
    expect(parse_flag, REJECTED, "|2|-1|o|offline|./off|on off");
}

static void names(void **state)
{
    char padded[] = "\xef\xbb\xbf a \xc3\xa0\r\n", blank[] = " \t";
    assert_true(hki_name_is(" All-Reduce\r", "all_reduce"));
    assert_true(hki_name_is("AllReduce", "all_reduce"));
    assert_false(hki_name_is("all_gather_v", "all_gather"));
    assert_false(hki_name_is("all_gather", "all_gather_v"));
    assert_false(hki_name_is("-ring", "ring"));
    assert_string_equal(hki_strip(padded), "a \xc3\xa0");
    assert_string_equal(hki_strip(blank), "");
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(durations), cmocka_unit_test(rates),  cmocka_unit_test(sizes),
        cmocka_unit_test(integers),  cmocka_unit_test(ranges), cmocka_unit_test(switches),
        cmocka_unit_test(names),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}

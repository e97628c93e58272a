/* SPDX-License-Identifier: Apache-2.0
 * Escaping for each syntax, and truncation between characters. */
#include "base/escape.h"
#include "test.h"

static void each_syntax_is_escaped(void **state)
{
    static const char *const cases[][4] = {
        /* input, terminal, JSON, XML */
        {"é数😀", "é数😀", "é数😀", "é数😀"},
        {"\033[1m\r\n", "\\x1b[1m\\r\\n", "\\u001b[1m\\r\\n", "\\x1b[1m\\r\\n"},
        {"<\"&\\", "<\"&\\", "\\u003c\\u0022&\\u005c", "&#60;&#34;&#38;\\"},
        {"\xc2\x9b\xe2\x80\xa8", "\\u009b\\u2028", "\\u009b\\u2028", "\\u009b\\u2028"},
        {"caf\xe9!", "caf\\xe9!", "caf\\\\xe9!", "caf\\xe9!"},
        {"\xc0\xbc", "\\xc0\\xbc", "\\\\xc0\\\\xbc", "\\xc0\\xbc"},
        {"\xed\xa0\x80", "\\xed\\xa0\\x80", "\\\\xed\\\\xa0\\\\x80", "\\xed\\xa0\\x80"},
        {"数\xe6 a\xe6\x95", "数 a", "数 a", "数 a"},
    };
    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        for (hki_syntax syntax = HKI_TERMINAL; syntax <= HKI_XML; syntax++) {
            char out[64];
            const size_t bytes = strlen(cases[i][0]);
            assert_int_equal(hki_escape_as(out, sizeof out, cases[i][0], bytes, syntax), bytes);
            assert_string_equal(out, cases[i][1 + syntax]);
        }
    }
}

static void truncation_keeps_whole_characters(void **state)
{
    static const size_t kept[] = {0, 1, 1, 1, 4, 4, 4, 4, 8, 8};
    char out[16];
    for (size_t limit = 0; limit < sizeof kept / sizeof *kept; limit++) {
        assert_int_equal(hki_utf8_prefix("a数😀", limit), kept[limit]);
        assert_int_equal(hki_escape(out, limit + 1, "a数😀"), kept[limit]);
        assert_int_equal(hki_escape(out, limit + 1, "a数\033"), kept[limit]);
    }
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(each_syntax_is_escaped),
        cmocka_unit_test(truncation_keeps_whole_characters),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}

/* SPDX-License-Identifier: Apache-2.0 */
#include "comm/comm.h"
#include "test.h"

static const char *const variables[] = {"HOCKET_TIMEOUT",    "HOCKET_TRANSPORT", "HOCKET_EXECUTOR",
                                        "HOCKET_SLOT_BYTES", "HOCKET_ALGO",      "HOCKET_PACE"};

static int forget(void **state)
{
    for (unsigned i = 0; i < HKI_COUNT(variables); i++)
        unsetenv(variables[i]);
    return 0;
}

static hki_settings read_from(const hk_config *config)
{
    hki_settings s;
    char error[160];
    if (hki_settings_read(&s, config, error)) fail_msg("%s", error);
    return s;
}

static void defaults(void **state)
{
    hki_settings s = read_from(NULL);
    assert_int_equal(s.timeout_us, 300000000);
    assert_int_equal(s.transport, 0);
    assert_int_equal(s.executor, HKI_AUTO);
    assert_false(s.strict || s.stats);
}

/* config, then environment, then default */
static void order(void **state)
{
    hk_config c = HK_CONFIG_INIT;
    setenv("HOCKET_TIMEOUT", "7s", 1);
    setenv("HOCKET_EXECUTOR", "event", 1);
    hki_settings s = read_from(NULL);
    assert_int_equal(s.timeout_us, 7000000);
    assert_int_equal(s.executor, HKI_EVENT);
    c.timeout_us = 250;
    c.executor = "inline";
    c.determinism = "strict";
    s = read_from(&c);
    assert_int_equal(s.timeout_us, 250);
    assert_int_equal(s.executor, HKI_INLINE);
    assert_true(s.strict);
}

/* Sums with the time of day must not wrap. */
static void endless(void **state)
{
    hk_config c = HK_CONFIG_INIT;
    c.timeout_us = UINT64_MAX;
    assert_int_equal(read_from(&c).timeout_us, HKI_NO_LIMIT_US);
}

/* Reads the settings with one variable set. */
static hki_settings read_with(const char *name, const char *value)
{
    setenv(name, value, 1);
    const hki_settings s = read_from(NULL);
    unsetenv(name);
    return s;
}

static void spellings(void **state)
{
    assert_int_equal(read_with("HOCKET_TIMEOUT", "10 S\r").timeout_us, 10000000);
    assert_int_equal(read_with("HOCKET_TIMEOUT", "\r").timeout_us, 300000000);
    assert_int_equal(read_with("HOCKET_TIMEOUT", "None").timeout_us, HKI_NO_LIMIT_US);
    assert_int_equal(read_with("HOCKET_STALL", "0").stall_us, HKI_NO_LIMIT_US);
    assert_int_equal(read_with("HOCKET_HEARTBEAT_TIMEOUT", "OFF").silence_us, 0);
    assert_int_equal(read_with("HOCKET_HEARTBEAT_TIMEOUT", "1").silence_us, 1000000);
    assert_int_equal(read_with("HOCKET_SLOT_BYTES", "1.5 MiB").slot_bytes, 3 << 19);
    assert_int_equal(read_with("HOCKET_PACE", "1 Gbps").pace, 125000000);
    assert_int_equal(read_with("HOCKET_PACE", "off").pace, 0);
    assert_int_equal(read_with("HOCKET_SECURITY", "Private").security, HKI_PRIVATE);
    assert_string_equal(hki_transport_name(read_with("HOCKET_TRANSPORT", "TCP ").transport), "tcp");
    assert_string_equal(read_with("HOCKET_WIRE", "INT8").wire.codec->name, "int8");
    assert_true(read_with("HOCKET_STATS", "True").stats);
    assert_true(read_with("HOCKET_DETERMINISM", "1").strict);
    assert_int_equal(read_with("HOCKET_ALGO", "ring;").forced_hash,
                     read_with("HOCKET_ALGO", "ring").forced_hash);
    assert_int_not_equal(read_with("HOCKET_ALGO", "auto").forced_hash,
                         read_with("HOCKET_ALGO", "ring").forced_hash);
}

static void wrong(void **state)
{
    static const struct {
        const char *name, *value, *says;
    } all[] = {
        {"HOCKET_TIMEOUT", "soon", "HOCKET_TIMEOUT='soon' is not a time"},
        {"HOCKET_TIMEOUT", "0", "HOCKET_TIMEOUT='0' is not a time"},
        {"HOCKET_TRANSPORT", "pigeon", "pigeon"},
        {"HOCKET_EXECUTOR", "fast", "fast"},
        {"HOCKET_SLOT_BYTES", "17", "must be a number from 4096 to 4194304"},
        {"HOCKET_PACE", "quick", "is not a rate"},
        {"HOCKET_ALGO", "all_reduce=magic", "magic"},
    };
    for (unsigned i = 0; i < HKI_COUNT(all); i++) {
        hki_settings s;
        char error[160] = "";
        forget(NULL);
        setenv(all[i].name, all[i].value, 1);
        assert_int_equal(hki_settings_read(&s, NULL, error), HK_INVALID);
        assert_non_null(strstr(error, all[i].says));
    }
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(defaults, forget, forget),
        cmocka_unit_test_setup_teardown(order, forget, forget),
        cmocka_unit_test_setup_teardown(endless, forget, forget),
        cmocka_unit_test_setup_teardown(spellings, forget, forget),
        cmocka_unit_test_setup_teardown(wrong, forget, forget),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}

/* SPDX-License-Identifier: Apache-2.0
 *
 * The bytes on a TCP lane are those of frame.h, and any others are refused. */
#include "net/tcp/frame.h"

#include "base/wire.h"
#include "test.h"

static const hki_frame data = {.kind = HKI_FRAME_DATA,
                               .bytes = 70000,
                               .seq = 0x0102030405060708,
                               .fingerprint = 0x1112131415161718,
                               .signature = "which call this is",
                               .extra = 0x21222324};

/* RFC 3720, B.4. */
static void the_checksum_is_crc32c(void **state)
{
    uint8_t bytes[32] = {0};
    assert_int_equal(hki_crc32c(bytes, 32), 0x8a9136aa);
    memset(bytes, 0xff, 32);
    assert_int_equal(hki_crc32c(bytes, 32), 0x62a8ab43);
    for (uint8_t i = 0; i < 32; i++)
        bytes[i] = i;
    assert_int_equal(hki_crc32c(bytes, 32), 0x46dd794e);
    assert_int_equal(hki_crc32c("123456789", 9), 0xe3069283);
}

static void a_head_has_its_fields_in_place(void **state)
{
    uint8_t head[HKI_FRAME_HEAD];
    hki_frame f;
    hki_frame_pack(&data, head);
    assert_memory_equal(head, "hk\10\1", 4);
    assert_int_equal(hki_get32(head + 4), data.bytes);
    assert_int_equal(head[8], 8); /* the lowest byte of a number comes first */
    assert_int_equal(hki_get64(head + 16), data.fingerprint);
    assert_memory_equal(head + 24, data.signature, sizeof data.signature);
    assert_int_equal(hki_get32(head + 56), data.extra);
    assert_true(hki_frame_parse(head, data.bytes, &f));
    assert_int_equal(f.bytes, data.bytes);
    assert_int_equal(f.seq, data.seq);
    assert_int_equal(f.fingerprint, data.fingerprint);
    assert_memory_equal(f.signature, data.signature, sizeof data.signature);
    assert_int_equal(f.extra, data.extra);
}

static void one_wrong_bit_is_found(void **state)
{
    uint8_t head[HKI_FRAME_HEAD], hello[HKI_HELLO];
    hki_frame f;
    hki_hello h = {.uid = 1, .token = 2, .from = 3, .to = 4, .channel = 5, .index = 1};
    hki_frame_pack(&data, head);
    hki_hello_pack(&h, hello);
    for (size_t bit = 0; bit < 8 * HKI_FRAME_HEAD; bit++) {
        head[bit / 8] ^= (uint8_t)(1 << bit % 8);
        hello[bit / 8] ^= (uint8_t)(1 << bit % 8);
        assert_false(hki_frame_parse(head, data.bytes, &f));
        assert_false(hki_hello_parse(hello, &h));
        head[bit / 8] ^= (uint8_t)(1 << bit % 8);
        hello[bit / 8] ^= (uint8_t)(1 << bit % 8);
    }
    assert_true(hki_frame_parse(head, data.bytes, &f));
    assert_true(hki_hello_parse(hello, &h));
}

static void each_kind_has_its_length(void **state)
{
    static const struct {
        uint8_t kind;
        uint32_t bytes;
        bool good;
    } cases[] = {
        {HKI_FRAME_DATA, 0, true},
        {HKI_FRAME_DATA, 4096, true},
        {HKI_FRAME_DATA, 4097, false},
        {HKI_FRAME_FAIL, sizeof(hki_failure_report), true},
        {HKI_FRAME_FAIL, sizeof(hki_failure_report) + 1, false},
        {HKI_FRAME_FAIL, 0, false},
        {HKI_FRAME_CALL, 0, true},
        {HKI_FRAME_CALL, 1, false},
        {HKI_FRAME_GOODBYE, 0, true},
        {HKI_FRAME_GOODBYE, 1, false},
        {HKI_FRAME_WAIT, 0, true},
        {HKI_FRAME_WAIT, 1, false},
        {HKI_FRAME_ALIVE, 0, true},
        {HKI_FRAME_ALIVE, 1, false},
        {0, 0, false},
        {HKI_FRAME_ALIVE + 1, 0, false},
    };
    for (size_t k = 0; k < HKI_COUNT(cases); k++) {
        uint8_t head[HKI_FRAME_HEAD];
        hki_frame f = {.kind = cases[k].kind, .bytes = cases[k].bytes};
        hki_frame_pack(&f, head);
        assert_int_equal(hki_frame_parse(head, 4096, &f), cases[k].good);
    }
}

static void a_hello_comes_back_as_it_was(void **state)
{
    for (uint32_t welcome = 0; welcome < 5; welcome++) {
        const hki_hello said = {
            0, 0, welcome, 0x1122334455667788, 0x99aabbccddeeff00, 7, 8, 2, 3, 4, 10, 5, 6, 9, 0};
        uint8_t bytes[HKI_HELLO];
        hki_hello h;
        hki_hello_pack(&said, bytes);
        assert_int_equal(hki_hello_parse(bytes, &h), welcome <= 3);
        h.magic = h.version = h.crc = 0;
        assert_memory_equal(&h, &said, sizeof h);
    }
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(the_checksum_is_crc32c),
        cmocka_unit_test(a_head_has_its_fields_in_place),
        cmocka_unit_test(one_wrong_bit_is_found),
        cmocka_unit_test(each_kind_has_its_length),
        cmocka_unit_test(a_hello_comes_back_as_it_was),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}

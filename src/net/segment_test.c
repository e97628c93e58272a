/* SPDX-License-Identifier: Apache-2.0
 * Memory that a segment hands out again is zeroed, also where the system does not take memory back.
 */
#include "net/segment.h"

#include "os/os.h"
#include "test.h"

#include <errno.h>
#include <fcntl.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/syscall.h>

/* From now on madvise(MADV_REMOVE) does nothing in this process and returns `error`; 0: it claims
 * success. */
static void refuse_to_remove(uint32_t error)
{
    struct sock_filter program[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_madvise, 0, 3),
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, args[2])),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, MADV_REMOVE, 0, 1),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ERRNO | error),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
    };
    const struct sock_fprog filter = {HKI_COUNT(program), program};
    assert_int_equal(prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0), 0);
    assert_int_equal(prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &filter), 0);
}

static void use_again(void)
{
    static const uint8_t zeros[10000];
    for (int shared = 0; shared < 2; shared++) {
        hki_segment s;
        assert_int_equal(hki_segment_open(&s, (size_t)1 << 20, shared), 0);
        uint8_t *first = hki_segment_alloc(&s, sizeof zeros);
        memset(first, 7, sizeof zeros);
        assert_true(hki_segment_free(&s, first));
        uint8_t *second = hki_segment_alloc(&s, sizeof zeros);
        assert_ptr_equal(second, first);
        assert_memory_equal(second, zeros, sizeof zeros);
        assert_true(hki_segment_free(&s, second));
        memset(hki_segment_alloc_area(&s, sizeof zeros, 1), 7, sizeof zeros);
        assert_true(hki_segment_free(&s, first));
        assert_memory_equal(hki_segment_alloc(&s, sizeof zeros), zeros, sizeof zeros);
        hki_segment_close(&s);
    }
}

static void test_reuse(void **state)
{
    use_again();
    refuse_to_remove(0);
    use_again();
    refuse_to_remove(EINVAL);
    use_again();
}

/* Another rank's memory must not go away under this one's hands. */
static void test_file_that_could_shrink(void **state)
{
    hki_segment s;
    assert_int_equal(hki_segment_open(&s, 1 << 20, true), 0);
    const int copy = memfd_create("copy", MFD_CLOEXEC | MFD_ALLOW_SEALING);
    assert_int_equal(write(copy, s.base, s.bytes), s.bytes);
    assert_null(hki_view_open(copy, s.token, "", NULL, false));
    assert_int_equal(fcntl(copy, F_ADD_SEALS, F_SEAL_SHRINK), 0);
    hki_view *v = hki_view_open(copy, s.token, "", NULL, false);
    assert_non_null(v);
    hki_view_close(v);
    hki_segment_close(&s);
}

/* What a communicator shows in the front is seen through one page, and nothing else is mapped. */
static void test_front(void **state)
{
    hki_segment s;
    bool left;
    assert_int_equal(hki_segment_open(&s, (size_t)1 << 20, true), 0);
    uint8_t *front = hki_segment_front(&s), *area = hki_segment_alloc(&s, 4096);
    front[HKI_FRONT - 1] = 7;
    area[4095] = 8;
    hki_segment_show_front(&s, 5);
    assert_null(hki_segment_front(&s)); /* it is taken */
    assert_int_equal(hki_segment_publish(&s, 5, area), HK_OK);
    hki_view *v = hki_view_open(dup(s.fd), s.token, "", NULL, false);
    assert_non_null(v);
    assert_null(hki_view_front(v, 6));
    assert_int_equal(hki_view_front(v, 5)[HKI_FRONT - 1], 7);
    assert_null(v->base);
    assert_int_equal(hki_view_find(v, 5, 4096, &left)[4095], 8);
    assert_non_null(v->base);
    hki_segment_free_front(&s);
    assert_null(hki_view_front(v, 5));
    assert_int_equal(hki_segment_front(&s)[HKI_FRONT - 1], 0);
    hki_view_close(v);
    hki_segment_close(&s);
}

/* The heads of two segments in one file, which is mapped already. */
static void test_heads_in_one_file(void **state)
{
    hki_segment s[2], late;
    bool left;
    const int fd = hki_memfd(2 * hki_page());
    uint8_t *heads = hki_map_shared(fd, 2 * hki_page(), true);
    for (size_t k = 0; k < 2; k++) {
        hki_segment_head *head = hki_segment_head_of(heads + k * hki_page());
        assert_int_equal(hki_segment_open(&s[k], (size_t)1 << 20, true), 0);
        assert_true(hki_segment_move_head(&s[k], head));
        const int copy = dup(s[k].fd);
        assert_null(
            hki_view_open(copy, s[k].token, "", NULL, false)); /* who does not have that file */
        hki_close(copy);
        uint8_t *area = hki_segment_alloc(&s[k], 4096);
        area[0] = (uint8_t)(8 + k);
        assert_int_equal(hki_segment_publish(&s[k], 5, area), HK_OK);
        hki_view *v = hki_view_open(dup(s[k].fd), s[k].token, "", head, false);
        assert_ptr_equal(v->head, head);
        hki_segment_front(&s[k])[0] = 7;
        hki_segment_show_front(&s[k], 5);
        assert_int_equal(hki_view_front(v, 5)[0], 7);
        assert_int_equal(hki_view_find(v, 5, 4096, &left)[0], 8 + k);
        hki_view_close(v);
        assert_true(head->token == s[k].token); /* still mapped */
        hki_segment_close(&s[k]);
    }
    /* Others may still look at the first one's. */
    assert_int_equal(hki_segment_open(&late, (size_t)1 << 20, true), 0);
    assert_false(hki_segment_move_head(&late, hki_segment_head_of(heads)));
    assert_true(hki_segment_head_of(late.base)->token == late.token);
    hki_segment_close(&late);
    hki_unmap(heads, 2 * hki_page());
    hki_close(fd);
}

int main(void)
{
    const struct CMUnitTest tests[] = {cmocka_unit_test(test_front), cmocka_unit_test(test_reuse),
                                       cmocka_unit_test(test_heads_in_one_file),
                                       cmocka_unit_test(test_file_that_could_shrink)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}

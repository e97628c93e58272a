/* SPDX-License-Identifier: Apache-2.0
 * A job must not append its link rates to a file that HOCKET_TUNE names by mistake. */
#include "comm/tuned.h"
#include "os/text_file.h"
#include "test.h"

static void rates_go_only_into_tune_files(void **state)
{
    static const char *const texts[] = {"buy milk\n", "other 117\n", ""};
    hk_comm *comm;
    assert_int_equal(hk_comm_create_local(&comm, 1), HK_OK);
    hk_comm *view = memcpy(hki_alloc(sizeof *view), comm, sizeof *view);
    hki_layout *layout = hki_layout_new(1, (const uint32_t[]){0});
    view->layout = layout;
    for (size_t i = 0; i < HKI_COUNT(texts); i++) {
        char path[] = "/tmp/hocket-tune-XXXXXX", *text;
        const int fd = mkstemp(path);
        assert_int_equal(hki_file_write(fd, texts[i], strlen(texts[i])), 0);
        close(fd);
        hki_tuned_save_rates(path, view, &(hki_link_facts){.mb_per_s = 100});
        assert_int_equal(hki_text_file_read(path, &text), 0);
        assert_int_equal(strcmp(text, texts[i]) == 0, i == 0);
        hki_free(text);
        unlink(path);
    }
    hki_free(layout);
    hki_free(view);
    hk_comm_destroy(comm);
}

int main(void)
{
    const struct CMUnitTest tests[] = {cmocka_unit_test(rates_go_only_into_tune_files)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}

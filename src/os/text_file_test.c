/* SPDX-License-Identifier: Apache-2.0
 * Tests that updates of a text file keep its links and mode, and the lines of other writers. */
#include "os/text_file.h"
#include "test.h"

#include <errno.h>
#include <sys/stat.h>

enum { WRITERS = 4, UPDATES = 10 };

static int append_x(const char *old, void *arg, char **text)
{
    *text = hki_alloc(strlen(old) + 2);
    *stpcpy(*text, old) = 'x';
    return 0;
}

static int update(const char *path) { return hki_text_file_update(path, append_x, NULL); }

static void expect_length(const char *path, size_t n)
{
    char *text;
    assert_int_equal(hki_text_file_read(path, &text), 0);
    assert_int_equal(strspn(text, "x"), n);
    hki_free(text);
}

static void links_and_mode_stay(void **state)
{
    struct stat s;
    assert_int_equal(symlink("file", "soft"), 0);
    assert_int_equal(update("soft"), 0);
    assert_int_equal(chmod("file", 0660), 0);
    assert_int_equal(update("soft"), 0);
    assert_int_equal(link("file", "hard"), 0);
    assert_int_equal(update("hard"), 0);
    expect_length("file", 3);
    assert_int_equal(stat("file", &s), 0);
    assert_int_equal(s.st_mode & 0777, 0660);
    assert_false(unlink("soft") || unlink("hard") || unlink("file"));
}

static void *writer(void *path)
{
    for (int i = 0; i < UPDATES; i++)
        update(path);
    return NULL;
}

static void concurrent_writers_lose_nothing(void **state)
{
    run_in_threads(writer, "shared", 0, WRITERS);
    expect_length("shared", (size_t)WRITERS * UPDATES);
    assert_int_equal(unlink("shared"), 0);
}

static void other_files_are_refused(void **state)
{
    assert_int_equal(mkfifo("fifo", 0600), 0);
    assert_int_equal(update("fifo"), -EINVAL);
    assert_false(update("binary") || truncate("binary", 8));
    assert_int_equal(update("binary"), -EILSEQ);
    assert_false(unlink("fifo") || unlink("binary"));
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(links_and_mode_stay),
        cmocka_unit_test(concurrent_writers_lose_nothing),
        cmocka_unit_test(other_files_are_refused),
    };
    char folder[] = "/tmp/hocket-text-XXXXXX";
    if (!mkdtemp(folder) || chdir(folder)) return 1;
    const int failed = cmocka_run_group_tests(tests, NULL, NULL);
    return rmdir(folder) || failed; /* fails if a temporary file was left */
}

/* SPDX-License-Identifier: Apache-2.0
 *
 * A rank that has proven that it knows the secret does not keep it: its memory, as a core dump
 * would have it, does not contain the secret any more. */
#include "processes.h"

#include "os/os.h"
#include "secure/secret.h"

enum { LENGTH = 48, BUFFER = 1 << 20 };

static char file[200];

/* The secret is made again for each look, so that the test's own memory never keeps it. */
static uint8_t byte_of_secret(int i) { return (uint8_t)('a' + i * 7 % 26); }

static bool is_secret(const uint8_t *at)
{
    int i = 0;
    while (i < LENGTH && at[i] == byte_of_secret(i))
        i++;
    return i == LENGTH;
}

static bool contains(int memory, uint64_t from, uint64_t to)
{
    static uint8_t bytes[BUFFER];
    bool found = false;
    for (; from < to && !found; from += BUFFER - LENGTH) {
        const ssize_t n = pread(memory, bytes, hki_min(BUFFER, to - from), (off_t)from);
        for (ssize_t i = 0; i + LENGTH <= n && !found; i++)
            found = is_secret(bytes + i);
    }
    memset(bytes, 0, sizeof bytes);
    return found;
}

/* Looks through all that a core dump would have: what can be written and is not left out ("dd"). */
static bool has_secret(void)
{
    char line[512];
    unsigned long from = 0, to = 0, a, b;
    char rights[8], mode[8] = "";
    bool found = false;
    FILE *maps = fopen("/proc/self/smaps", "re");
    const int memory = open("/proc/self/mem", O_RDONLY | O_CLOEXEC);
    while (maps && !found && fgets(line, sizeof line, maps)) {
        if (sscanf(line, "%lx-%lx %7s", &a, &b, rights) == 3) {
            from = a;
            to = b;
            memcpy(mode, rights, sizeof mode);
        }
        if (!strncmp(line, "VmFlags:", 8) && !strncmp(mode, "rw-p", 4) && !strstr(line, " dd"))
            found = contains(memory, from, to);
    }
    if (maps) fclose(maps);
    close(memory);
    return found;
}

static int proves(int rank, int ranks, int out)
{
    static volatile uint8_t copy[LENGTH];
    unsetenv("HOCKET_JOB");
    setenv("HOCKET_ADDR", "localhost", 1); /* a name, so rank 0 listens for other hosts too */
    hk_comm *comm = join(out);
    if (has_secret()) return FAILED;
    for (int i = 0; i < LENGTH; i++)
        copy[i] = byte_of_secret(i);
    if (!has_secret() || !copy[0]) return 2; /* it does not look where it should */
    return hk_comm_destroy(comm) ? FAILED : FINE;
}

static void it_is_forgotten(void **state)
{
    world w;
    char byte;
    uint16_t port = 0;
    SKIP_IF(!hki_crypto_load(), "needs libcrypto");
    snprintf(file, sizeof file, "/tmp/hocket-secret-test-%d", (int)getpid());
    const int fd = open(file, O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0600);
    assert_true(fd >= 0);
    for (int i = 0; i < LENGTH; i++) {
        byte = (char)byte_of_secret(i);
        assert_int_equal(write(fd, &byte, 1), 1);
    }
    close(fd);
    hki_close(hki_tcp_listen("", &port, 1)); /* one that is free */
    set("HOCKET_PORT", port);
    setenv("HOCKET_SECRET_FILE", file, 1);
    run_world(&w, 2, proves);
    unlink(file);
    expect_all(&w, FINE, NULL);
}

static bool same_secret(const char *a, const char *b)
{
    uint8_t hash[2][HKI_KEY];
    for (int i = 0; i < 2; i++) {
        char path[] = "/tmp/hocket-secret-test-XXXXXX", text[HKI_SECRET_TEXT];
        hki_secret_kind kind;
        const int fd = mkstemp(path);
        assert_true(dprintf(fd, "%s", i ? b : a) > 0);
        close(fd);
        setenv("HOCKET_SECRET_FILE", path, 1);
        const hk_status status = hki_secret_read(false, hash[i], &kind, text);
        unlink(path);
        assert_int_equal(status, HK_OK);
    }
    return !memcmp(hash[0], hash[1], HKI_KEY);
}

static void pasting_does_not_change_it(void **state)
{
#define KEY "0123456789ABCDEF0123456789ABCDEF"
    SKIP_IF(!hki_crypto_load(), "needs libcrypto");
    assert_true(same_secret(KEY "\n", KEY));
    assert_true(same_secret(KEY "\n", "\xef\xbb\xbf " KEY " \r\n\r\n"));
    assert_true(same_secret(KEY "\n" KEY "\n", KEY "\r\n" KEY));
    assert_true(same_secret(&KEY "\n"[1], &KEY "\r\n"[1])); /* the line end counts for the length */
    assert_false(same_secret(KEY "\na", KEY "\nb"));
    assert_false(same_secret("\001" KEY "\n", "\001" KEY "\r")); /* binary */
}

int main(void)
{
    const struct CMUnitTest tests[] = {cmocka_unit_test(it_is_forgotten),
                                       cmocka_unit_test(pasting_does_not_change_it)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}

/* SPDX-License-Identifier: Apache-2.0
 * What `hocket doctor` says about security, from given figures of two hosts. */
#include "doctor/doctor.h"
#include "secure/libcrypto.h"

#include "test.h"

static doctor_version versions[2] = {{.host = "a"}, {.host = "b"}};
static doctor_facts facts[2];
static doctor_result results[2];
static doctor_host hosts[2];

/* The hosts have a nominal rate of 100 Gbit/s. `plaintext` is 0 if it was not measured. */
static doctor_job measured(uint32_t busy_percent, uint32_t encrypted, uint32_t plaintext)
{
    for (uint32_t r = 0; r < 2; r++) {
        facts[r] = (doctor_facts){.given_link = 12500000000};
        hosts[r] = (doctor_host){.leader = r, .ranks = 1, .mb_per_s = encrypted};
    }
    return (doctor_job){.self = {.ranks = 2, .security = "default"},
                        .versions = versions,
                        .facts = facts,
                        .results = results,
                        .hosts = hosts,
                        .nhosts = 2,
                        .busiest = {1, 1, 2, busy_percent, encrypted},
                        .cipher = "AES-128-OCB",
                        .encrypted_mb_per_s = encrypted,
                        .plaintext_mb_per_s = plaintext};
}

static bool says(const doctor_job *job, const char *name, const char *text)
{
    static checklist list;
    list = (checklist){0};
    doctor_checklist(job, &list);
    const checklist_item *item = list.items;
    while (strcmp(item->name, name) != 0)
        item++;
    return strstr(item->measured, text) || strstr(item->remedy, text);
}

static void a_faster_plaintext_run_shows_the_limit(void **state)
{
    const doctor_job job = measured(98, 1500, 2500);
    assert_true(says(&job, "security", "AES-128-OCB; encryption limits the link: rank 1 (host b)"));
    assert_true(says(&job, "security", "12 Gbit/s with it, and 20 Gbit/s without"));
    assert_true(says(&job, "security", "HOCKET_SECURITY=secret"));
    assert_true(says(&job, "bandwidth", "encryption limits"));
}

static void a_full_link_is_not_blamed_on_encryption(void **state)
{
    const doctor_job job = measured(90, 1170, 1190);
    assert_true(says(&job, "security", "encryption does not limit"));
    assert_false(says(&job, "security", "HOCKET_SECURITY=secret"));
    assert_false(says(&job, "bandwidth", "encryption"));
}

static void a_slow_link_or_a_failed_comparison_claims_nothing(void **state)
{
    for (uint32_t busy_percent = 0; busy_percent <= 100; busy_percent += 20) {
        const doctor_job job = measured(busy_percent, 240, 0);
        assert_int_equal(doctor_suspects_encryption(&job), busy_percent >= 60);
        assert_false(says(&job, "security", "limit"));
        assert_false(says(&job, "bandwidth", "encrypt"));
    }
}

static void each_level_is_described(void **state)
{
    doctor_job job = measured(98, 1500, 0);
    job.self.rdma = true;
    assert_true(says(&job, "security", "RDMA is not encrypted"));
    job.cipher = NULL;
    assert_false(doctor_suspects_encryption(&job));
    strcpy(job.self.security, "secret");
    assert_true(says(&job, "security", "are authenticated, and traffic is not encrypted"));
    strcpy(job.self.security, "off");
    assert_true(says(&job, "security", "can join"));
}

static void advice_for_rdma_names_its_price(void **state)
{
    doctor_job job = measured(98, 1500, 0);
    facts[0].fastest_port = facts[1].fastest_port = (doctor_rdma_port){"mlx5_0:1", 50000, 0};
    assert_true(says(&job, "rdma", "RDMA gives up encryption"));
    strcpy(job.self.security, "private");
    assert_false(says(&job, "rdma", "HOCKET_TRANSPORT=ib"));
    strcpy(job.self.security, "secret");
    job.cipher = NULL;
    assert_true(says(&job, "rdma", "HOCKET_TRANSPORT=ib"));
    assert_false(says(&job, "rdma", "encrypt"));
}

static void fips_mode_is_not_a_missing_library(void **state)
{
    doctor_job job = {0};
    snprintf(job.error, sizeof job.error, "this host %s", hki_crypto_problem(true));
    assert_non_null(strstr(doctor_security_remedy(&job), "outside FIPS mode"));
    snprintf(job.error, sizeof job.error, "it has no usable secret file or libcrypto");
    assert_null(strstr(doctor_security_remedy(&job), "install"));
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_faster_plaintext_run_shows_the_limit),
        cmocka_unit_test(a_full_link_is_not_blamed_on_encryption),
        cmocka_unit_test(a_slow_link_or_a_failed_comparison_claims_nothing),
        cmocka_unit_test(each_level_is_described),
        cmocka_unit_test(advice_for_rdma_names_its_price),
        cmocka_unit_test(fips_mode_is_not_a_missing_library),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}

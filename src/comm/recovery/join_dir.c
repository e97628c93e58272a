/* SPDX-License-Identifier: Apache-2.0 */
#include "comm/recovery/join_dir.h"

#include "bootstrap/rendezvous.h"
#include "os/os.h"
#include "os/record_file.h"

#include <inttypes.h>
#include <limits.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <unistd.h>

#define REQUEST "request"
#define OFFER "offer"
#define NAME_FORMAT "%s-%016" PRIx64 "-%016" PRIx64
#define NAME_BYTES 48
#define MAGIC 0x31306f6au /* "jo01", the seed of the checksum */

static const char *path_of(const char *dir, const char *kind, const hki_join_request *r,
                           char path[PATH_MAX])
{
    snprintf(path, PATH_MAX, "%s/" NAME_FORMAT, dir, kind, r->machine, r->token);
    return path;
}

bool hki_join_dir_check(const char *dir, char error[160])
{
    char path[PATH_MAX - NAME_BYTES];
    hki_file_facts facts;
    const bool fits = snprintf(path, sizeof path, "%s/.", dir) < (int)sizeof path;
    const ssize_t r = fits ? hki_file_read(path, NULL, 0, &facts) : -ENAMETOOLONG;
    const char *why = NULL;
    if (r < 0)
        why = strerror((int)-r);
    else if (facts.owner != geteuid())
        why = "it belongs to another user";
    else if ((facts.mode & 0777) != 0700)
        why = "its mode is not 700";
    return !why ||
           hki_reject(error, 160, "HOCKET_JOIN_DIR='%.60s': %s: create a folder with `mktemp -d`",
                      dir, why);
}

void *hki_join_request_create(const char *dir, const hki_join_request *r)
{
    const char *path = path_of(dir, REQUEST, r, (char[PATH_MAX]){0});
    hk_id *file = hki_record_file_create(path, sizeof *file, NULL);
    if (!file) return NULL;
    *file = r->address;
    msync(file, sizeof *file, MS_SYNC); /* for readers on other hosts */
    return file;
}

/* Unlike stat, open makes an NFS client ask the server. */
bool hki_join_request_pending(const char *dir, const hki_join_request *r)
{
    hki_file_facts facts;
    return hki_file_read(path_of(dir, REQUEST, r, (char[PATH_MAX]){0}), NULL, 0, &facts) >= 0;
}

void hki_join_request_remove(const char *dir, const hki_join_request *r)
{
    hki_record_file_remove(path_of(dir, REQUEST, r, (char[PATH_MAX]){0}));
}

void hki_join_offer_remove(const char *dir, const hki_join_request *r)
{
    hki_record_file_remove(path_of(dir, OFFER, r, (char[PATH_MAX]){0}));
}

void hki_join_request_close(const char *dir, const hki_join_request *r, void *lock)
{
    hki_unmap(lock, sizeof r->address);
    hki_join_request_remove(dir, r);
    hki_join_offer_remove(dir, r);
}

bool hki_join_request_parse(const char *name, hki_join_request *r)
{
    char *end, again[NAME_BYTES];
    const char *dash = strchr(name, '-');
    if (!dash) return false;
    r->machine = strtoull(dash + 1, &end, 16);
    r->token = *end ? strtoull(end + 1, NULL, 16) : 0;
    snprintf(again, sizeof again, NAME_FORMAT, REQUEST, r->machine, r->token);
    return strcmp(name, again) == 0;
}

typedef struct request_list {
    const char *dir;
    hki_join_request *at;
    uint32_t n, most;
} request_list;

static void add_request(const hki_record_file *file, void *arg)
{
    request_list *list = arg;
    hki_join_request r = {0};
    if (!file->own || !hki_join_request_parse(strrchr(file->path, '/') + 1, &r)) return;
    if (!hki_record_file_in_use(file->path)) {
        hki_join_request_remove(list->dir, &r);
        hki_join_offer_remove(list->dir, &r);
    } else if (list->n < list->most) {
        hki_file_read(file->path, &r.address, sizeof r.address, &(hki_file_facts){0});
        list->at[list->n++] = r;
    }
}

uint32_t hki_join_requests_list(const char *dir, hki_join_request *out, uint32_t most)
{
    request_list list = {.dir = dir, .at = out, .most = most};
    hki_record_file_list(dir, REQUEST "-*", add_request, &list);
    return list.n;
}

static const char *hosts_path(const char *dir, char path[PATH_MAX])
{
    return path_of(dir, "hosts", &(hki_join_request){.machine = hki_machine_key()}, path);
}

void hki_join_hosts_write(const char *dir, const hki_join_hosts *hosts)
{
    const int fd = hki_file_create(hosts_path(dir, (char[PATH_MAX]){0}));
    if (fd >= 0) hki_file_write(fd, hosts, sizeof *hosts);
    hki_close(fd);
}

hki_join_hosts hki_join_hosts_read(const char *dir)
{
    hki_join_hosts hosts = {0};
    hki_file_read(hosts_path(dir, (char[PATH_MAX]){0}), &hosts, sizeof hosts, &(hki_file_facts){0});
    hosts.n = hki_min(hosts.n, HKI_COUNT(hosts.address));
    return hosts;
}

uint64_t hki_join_offer_checksum(const hki_join_offer *offer)
{
    return hki_hash_bytes(MAGIC, offer, offsetof(hki_join_offer, checksum));
}

bool hki_join_offer_is_valid(const hki_join_offer *offer)
{
    return offer->checksum == hki_join_offer_checksum(offer) && offer->rank &&
           offer->rank < offer->ranks && hki_id_read(&offer->id, &(hki_rendezvous_address){0});
}

size_t hki_join_message_bytes(uint64_t entries)
{
    return offsetof(hki_join_message, entries) + entries * sizeof(hki_join_entry);
}

bool hki_join_message_is_valid(const hki_join_message *m, size_t bytes)
{
    const hki_join_header *h = &m->header;
    return bytes >= hki_join_message_bytes(0) && m->n <= HKI_COUNT(m->entries) &&
           bytes == hki_join_message_bytes(m->n) && m->hosts.n <= HKI_COUNT(m->hosts.address) &&
           h->nodes <= INT_MAX && h->ranks && h->ranks <= INT_MAX &&
           memchr(h->fingerprint, 0, sizeof h->fingerprint);
}

int hki_join_offer_write(const char *dir, const hki_join_request *r, hki_join_offer offer)
{
    offer.checksum = hki_join_offer_checksum(&offer);
    const int fd = hki_file_create(path_of(dir, OFFER, r, (char[PATH_MAX]){0}));
    const int result = fd < 0 ? fd : hki_file_write(fd, &offer, sizeof offer);
    hki_close(fd);
    return result;
}

bool hki_join_offer_read(const char *dir, const hki_join_request *r, hki_join_offer *offer)
{
    hki_file_facts facts;
    const char *path = path_of(dir, OFFER, r, (char[PATH_MAX]){0});
    return hki_file_read(path, offer, sizeof *offer, &facts) == sizeof *offer &&
           facts.bytes == sizeof *offer && facts.owner == geteuid() &&
           hki_join_offer_is_valid(offer);
}

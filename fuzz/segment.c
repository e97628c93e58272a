/* SPDX-License-Identifier: Apache-2.0
 * The memory that another rank shows: whatever its head and its directory say, no area is found
 * that lies outside of it. The input is tried as a whole file, and as changes of a good one: the
 * 8 bytes at a place, which the 2 bytes before them name. */
#include "net/segment.h"

#include "os/os.h"
#include "target.h"

#include <unistd.h>

enum { AREA = 256, CHANGE = 10, GOOD = 5, TOKEN = 8 /* where it is in a head */ };

static uint64_t word(const uint8_t *at)
{
    uint64_t w;
    memcpy(&w, at, sizeof w);
    return w;
}

/* Takes the descriptor over. */
static void look_around(int fd, uint64_t token)
{
    hki_view *v = hki_view_open(fd, token, "bell", NULL, false);
    if (!v) {
        hki_close(fd);
        return;
    }
    bool left;
    hki_view_find(v, 1, AREA, &left); /* maps all of it */
    for (uint32_t e = 0; v->base && e < HKI_DIRECTORY; e++) {
        left = false;
        const uint64_t uid = hki_segment_directory(v->base)[e].uid;
        uint8_t *area = uid ? hki_view_find(v, uid, AREA, &left) : NULL;
        if (!area) continue;
        if (left || area < v->base || (size_t)(area - v->base) + AREA > v->bytes) abort();
        area[0] ^= 1; /* all of it is there */
        area[AREA - 1] ^= 1;
    }
    hki_view_lives(v);
    hki_view_close(v);
}

static void as_file(const uint8_t *data, size_t size)
{
    const int fd = hki_memfd(size);
    if (fd < 0) return;
    if (pwrite(fd, data, size, 0) != (ssize_t)size) abort();
    look_around(fd, size >= TOKEN + 8 ? word(data + TOKEN) : 0);
}

static void as_changes(const uint8_t *data, size_t size)
{
    hki_segment s;
    if (hki_segment_open(&s, (size_t)256 << 10, true)) return;
    void *area = hki_segment_alloc(&s, AREA);
    if (!area || hki_segment_publish(&s, GOOD, area)) abort();
    for (; size >= CHANGE; data += CHANGE, size -= CHANGE) {
        const size_t at = (size_t)(data[0] | data[1] << 8) * 8 % s.bytes;
        memcpy(s.base + at, data + 2, 8);
    }
    look_around(dup(s.fd), s.token);
    hki_segment_close(&s);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    if (!size) return 0;
    as_file(data, size);
    as_changes(data, size);
    return 0;
}

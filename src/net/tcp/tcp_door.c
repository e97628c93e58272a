/* SPDX-License-Identifier: Apache-2.0 */
#include "net/tcp/tcp_door.h"

#include "net/tcp/tcp_reverse.h"
#include "os/os.h"

static void release(hki_pending *p, bool keeps_fd)
{
    hki_tcp *t = p->acceptor->owner;
    hki_epoll_del(t->epoll, p->fd);
    if (keeps_fd) return;
    hki_close(p->fd);
    if (p->has_spare_fd) hki_tcp_listen_on(t);
}

hki_acceptor *hki_door_open(hki_tcp *t) { return hki_acceptor_new(HKI_GUESTS, release, t); }

void hki_door_close(hki_tcp *t, bool forked)
{
    if (!forked) return hki_acceptor_free(t->door);
    for (uint32_t i = 0; i < t->door->used; i++)
        hki_close(t->door->pending[i].fd);
}

/* If no descriptor is left, the one that was kept back serves those who connect in turn. */
static bool release_spare(void *owner)
{
    hki_tcp *t = owner;
    if (t->spare < 0) return false;
    hki_close(t->spare);
    t->spare = -1;
    /* It would be ready all the time. */
    hki_epoll_mod(t->epoll, t->listener, false, false, (uintptr_t)t | HKI_READY_LISTENER);
    return true;
}

bool hki_door_add(void *tcp, int fd)
{
    hki_tcp *t = tcp;
    hki_pending *p = hki_acceptor_add(t->door, fd);
    p->has_spare_fd = t->spare < 0;
    if (hki_epoll_add(t->epoll, fd, true, false, (uintptr_t)p | HKI_READY_GUEST))
        hki_pending_remove(p, false);
    else
        hki_door_hear(p); /* it has spoken, if it is one of us */
    return true;
}

void hki_door_accept(hki_tcp *t)
{
    hki_accept_each(t->listener, hki_door_add, release_spare, t);
    hki_tcp_listen_on(t); /* in case nobody has taken the spare descriptor */
}

/* ---- What a guest says */

/* May somebody come in who proves nothing? Only to ranks that are threads, or that cannot prove
 * anything themselves. */
static bool open_to_all(const hki_tcp *t)
{
    const hki_job *job = t->end.jobs;
    while (job && job->name)
        job = job->next;
    return job || t->end.threads;
}

/* The job whose key its hello names. */
static const hki_job *job_of(const hki_tcp *t, const hki_hello *hello)
{
    const hki_job *job = t->end.jobs;
    while (job && job->name != hello->key)
        job = job->next;
    return job;
}

/* It becomes a link, which goes on with its hello. */
static void let_in(hki_tcp *t, hki_pending *p, const hki_hello *said)
{
    uint8_t hello[HKI_HELLO];
    const int fd = p->fd;
    const bool spared = p->has_spare_fd;
    const hki_job *job = job_of(t, said);
    if (said->channel == HKI_REVERSE_CHANNEL) {
        hki_pending_remove(p, !spared);
        if (!spared) hki_reverse_accept(t, fd, said);
        return;
    }
    const bool sealed = job && job->cipher;
    hki_seal *seal = sealed ? hki_seal_new(job->cipher, p->keys) : NULL;
    memcpy(hello, p->first, sizeof hello);
    hki_pending_remove(p, true);
    hki_link *l = !sealed || seal ? hki_link_new(t, fd) : NULL;
    if (!l) {
        hki_seal_free(seal);
        hki_close(fd);
        if (spared) hki_tcp_listen_on(t);
        return;
    }
    l->spared = spared;
    l->seal = seal;
    memcpy(l->inbox, hello, sizeof hello);
    l->inbox_bytes = sizeof hello;
    hki_link_read(l);
}

/* Does it only ask whether this process lives, when no descriptor is left for its link? It knows by
 * now, and the next one can come. If the communicator has failed, it shall hear why. */
static bool has_its_answer(const hki_tcp *t, const hki_pending *p, const hki_hello *hello)
{
    if (!p->has_spare_fd || hello->waiting) return false;
    for (const hki_tcp_comm *c = t->comms; c; c = c->next)
        if (c->shape.uid == hello->uid && c->shape.rank == hello->to) return !c->failed;
    return false;
}

/* The reply to a query follows message 2 at once, which saves waiting for an idle progress thread
 * again. A replayed query gets a reply that its sender cannot decrypt. */
static hki_reading authenticate(hki_tcp *t, hki_pending *p, const hki_hello *hello)
{
    const bool is_query = hello->channel == HKI_QUERY_CHANNEL;
    const hki_reading r = hki_pending_read(p, HKI_NOISE_1);
    if (r != HKI_READ_ALL) return r;
    const hki_job *job = job_of(t, hello); /* it may have ended since message 1 */
    if (!job || !job->name) return HKI_READ_GONE;
    if (p->is_credible) return hki_pending_confirm(p);
    if (!hki_pending_answer(p, is_query ? job->query_key : job->key, HKI_WIRE_VERSION))
        return HKI_READ_GONE;
    if (is_query) t->callbacks.on_query(t, p->fd, hello, p->keys);
    if (!is_query && !p->has_spare_fd) hki_tcp_yield_to(t, hello);
    return is_query || has_its_answer(t, p, hello) ? HKI_READ_GONE : HKI_READ_MORE;
}

static hki_reading read_hello(hki_tcp *t, hki_pending *p, hki_hello *hello)
{
    if (p->is_ignored) return HKI_READ_GONE; /* only an error wakes it */
    const hki_reading r = hki_pending_read(p, HKI_HELLO);
    if (r != HKI_READ_ALL) return r;
    if (!hki_hello_parse(p->first, hello) || hello->welcome) return HKI_READ_GONE;
    if (!hello->key && !open_to_all(t)) {
        p->is_ignored = true; /* it waits until it expires, and learns nothing */
        hki_epoll_mod(t->epoll, p->fd, false, false, (uintptr_t)p | HKI_READY_GUEST);
        return HKI_READ_MORE;
    }
    /* An answer would say that the process lives which is meant: a shared address, a reused
     * port. */
    if (hello->token != t->token) return HKI_READ_GONE;
    if (hello->key) return authenticate(t, p, hello);
    if (hello->channel != HKI_QUERY_CHANNEL) return HKI_READ_ALL;
    t->callbacks.on_query(t, p->fd, hello, NULL);
    return HKI_READ_GONE;
}

void hki_door_hear(hki_pending *p)
{
    hki_tcp *t = p->acceptor->owner;
    hki_hello hello;
    const hki_reading r = read_hello(t, p, &hello);
    if (r == HKI_READ_ALL) let_in(t, p, &hello);
    if (r == HKI_READ_GONE) hki_pending_remove(p, false);
}

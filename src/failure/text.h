/* SPDX-License-Identifier: Apache-2.0
 *
 * Words the messages about operations and failures. It knows the meaning of the fixed-size records
 * that transports carry. Data from a peer is only printed here, never used as an index.
 * All functions are pure. */
#ifndef HKI_FAILURE_TEXT_H
#define HKI_FAILURE_TEXT_H

#include "base/rank_set.h"
#include "net/routes.h"
#include "plan/signature.h"

#include <hocket/unstable/flight_record.h>

#define HKI_TEXT 1024
#define HKI_UNKNOWN_OP 0xff /* hki_signature.op of a call that is not known */

/* The rank sets in a report. Mismatch: the ranks that made the reporter's call, the culprit's, and
 * each of `more`. Lost rank: those lost in the same way, and those that cannot reach it either. */
enum { HKI_SET_MINE, HKI_SET_THEIRS, HKI_SET_MORE };
enum { HKI_SET_LOST, HKI_SET_WITNESSES };

/* The body of a failure report. */
typedef struct hki_failure_detail {
    uint32_t reporter;    /* who noticed */
    uint32_t step, steps; /* how far its operation was */
    uint32_t waited_ms;
    uint64_t seq, their_seq; /* the operation; for a mismatch, the culprit's too (0 = unknown) */
    hki_signature mine, theirs;
    union {
        struct {                  /* their_seq is set: */
            uint32_t more_groups; /* entries of `more` */
            uint8_t is_recv_max;  /* `mine` is a call of hk_recv_max */
        };
        struct {                     /* otherwise all_to_all_v, if they differ: */
            uint64_t sent, expected; /* elements that go between reporter and culprit, as each end
                                        gave them */
            uint32_t to_culprit;     /* they go from the reporter to the culprit */
            uint8_t room[4];
        };
        struct {               /* HK_PEER_LOST */
            int32_t end;       /* of its process: see hki_launcher_record */
            uint8_t presence;  /* hki_presence */
            uint8_t is_blocked; /* HKI_NO_DATA_PATH: the two have never been connected */
            uint64_t finished; /* see hki_failure_defers. Also in HK_PEER_LEFT */
        } lost;
        struct { /* HK_TIMEOUT: what the culprit was doing */
            uint64_t entered, finished;
            uint8_t presence;
            uint8_t wait_reason; /* hki_wait_reason of the reporter, which is the culprit then */
        } late;
    };
    union {
        /* Calls differ: those that are neither the reporter's nor the culprit's. If there are more
         * groups than places, the last one is all others together. */
        hki_signature more[8];
        /* HKI_NO_DATA_PATH, and HK_TIMEOUT (hki_hold_append). Neither has rank sets. */
        char cause[HKI_TRANSPORT_TEXT];
        uint8_t sets[384]; /* packed rank sets of equal size, after the used entries of `more` */
    };
} hki_failure_detail;
_Static_assert(sizeof(hki_failure_detail) == sizeof(((hki_failure_report *)0)->body),
               "fills a failure report");

static inline hki_failure_detail hki_failure_detail_of(const hki_failure_report *report)
{
    hki_failure_detail detail;
    memcpy(&detail, report->body, sizeof detail);
    return detail;
}

#define HKI_REASON 116

/* The body of HK_PEER_LOST if the rank itself reports why it cannot go on: "ended with no data". */
typedef struct hki_failure_farewell {
    uint32_t reporter; /* the culprit */
    char reason[HKI_REASON];
    uint64_t finished; /* see hki_failure_defers */
} hki_failure_farewell;
_Static_assert(sizeof(hki_failure_farewell) <= sizeof(hki_failure_detail), "another body");

/* Stores a rank set in a report whose `their_seq` and `more_groups` are final. */
void hki_failure_put_set(hki_failure_detail *, uint32_t which, const hki_rank_set *);
void hki_failure_get_set(const hki_failure_detail *, uint32_t which, hki_rank_set *);
/* Why a rank cannot go on, if it said so itself. */
bool hki_failure_reason(const hki_failure_report *, char out[HKI_REASON]);
/* Returns the rank that noticed a failure, unchecked. */
uint32_t hki_failure_reporter(const hki_failure_report *);
/* Returns what that rank saw of a lost or late one. */
hki_presence hki_failure_presence(const hki_failure_report *);
bool hki_failure_is_death(const hki_failure_report *);
/* Returns whether the culprit was stopped or late, and not dead or unreachable. */
bool hki_failure_is_stall(const hki_failure_report *);
/* "all_reduce #812 f32[1000] sum", "broadcast #3 f32[5] root 1"; without the number if seq is 0 */
void hki_signature_text(const hki_signature *, uint64_t seq, char *out, size_t cap);
/* The same with the function and data that the program has used, if `site` is not NULL. */
void hki_call_text(const hki_signature *, uint64_t seq, const hk_flight_site *site, char *out,
                   size_t cap);
/* Returns a call with its root or peer as the user knows it. */
hki_signature hki_with_job_rank(const hki_routes *, const hki_signature *);
/* "rank 2 (host b, pid 77)" */
void hki_rank_text(const hki_routes *, uint32_t rank, char *out, size_t cap);
/* Writes why this rank has never reached another, and returns true, if it has tried. */
bool hki_dial_text(const hki_routes *, uint32_t rank, char text[HKI_TEXT]);
/* What holds up a rank for which others wait in that call: ", which is alive, but has not called
 * it: it finished #811"; "" if it has called it. */
void hki_late_text(const hki_failure_detail *, char *out, size_t cap);
/* Names what such a wait is for. */
const char *hki_wait_reason_text(unsigned reason);
/* Appends why one call of `rank` holds back another, and the remedy. The reason is valid. */
void hki_hold_text(hki_writer *, hk_flight_hold_reason, uint32_t rank, const char *earlier,
                   const char *later);
/* The sentence for a broken communicator. */
void hki_failure_text(const hki_failure_report *, const hki_routes *, char out[HKI_TEXT]);

#endif

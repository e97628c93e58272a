/* SPDX-License-Identifier: Apache-2.0
 *
 * The format of a trace file, little-endian:
 *     head    128 bytes: magic "hktrace1", who wrote it; checksum
 *     events  96 bytes each: checksum
 *     end     an event of its own kind: the time, the number of events before it, the number lost,
 *             and the link rate
 * The head is written before the sites are known, so a rank's site is a counter event.
 * Nothing follows the end. If a file has no end, its rank was killed or is still writing. A reader
 * trusts nothing: it checks the sizes, then the checksums, then the range of every field. */
#ifndef HKI_TRACE_FORM_H
#define HKI_TRACE_FORM_H

#include "base/base.h"

#include <hocket/unstable/records.h>

#define HKI_TRACE_HEAD 128
#define HKI_TRACE_EVENT 96
#define HKI_TRACE_END_NS_AT 32 /* the offset of an event's end time */
#define HKI_TRACE_NAME 36 /* bytes of a name in a file */
/* Of times and sizes: 36 years, an exbibyte; sums of a few do not overflow. */
#define HKI_TRACE_BITS 60
#define HKI_TRACE_RANKS (1u << 20) /* more than this is no communicator */

void hki_trace_pack_head(const hk_tool_trace *, uint8_t out[HKI_TRACE_HEAD]);
/* Without its checksum, which hki_trace_seal adds: it need not be there before the event leaves
 * memory. */
void hki_trace_pack_event(const hk_tool_event *, uint8_t out[HKI_TRACE_EVENT]);
void hki_trace_pack_end(uint64_t from_ns, uint64_t to_ns, uint64_t events, uint64_t dropped,
                        uint32_t link_mb_per_s, uint8_t out[HKI_TRACE_EVENT]);
void hki_trace_seal(uint8_t event[HKI_TRACE_EVENT]);

/* A whole file. partial: up to where it is bad or ends. false
 * with the error: these bytes are no trace. */
bool hki_trace_read(const uint8_t *bytes, size_t len, bool partial, hk_tool_trace *,
                    char error[HK_TOOL_TEXT]);
/* Event i, from 0. false: it is bad, or there is none. */
bool hki_trace_event(const uint8_t *bytes, size_t len, size_t i, hk_tool_event *);

#endif

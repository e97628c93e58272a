/* SPDX-License-Identifier: Apache-2.0
 *
 * The file of tuned choices and of rates of links, and how ranks agree on the choices in it. */
#ifndef HKI_COMM_TUNED_H
#define HKI_COMM_TUNED_H

#include "comm/comm.h"

/* Finds the file: that of HOCKET_TUNE, or one in the cache folder. Returns false without one. */
bool hki_tuned_path(char path[4096]);
/* Returns the text, which the caller frees, or NULL. `warn` logs what cannot be understood. */
char *hki_tuned_text(const char *path, bool warn);
/* Does so, with warnings, but returns NULL unless HOCKET_TUNE names the file: only then do jobs use
 * its link rates. */
char *hki_tuned_links_text(void);
hki_tuned_machine hki_this_machine(void);
/* The choices that ranks of one host can use here. NULL: none, or no memory; a warning says if a
 * file was passed over, if this rank is to say it. The caller frees them. */
hki_tuned *hki_tuned_load(bool says);
/* What ranks compare: equal for equal choices. 0: none. */
uint32_t hki_tuned_mark(const hki_tuned *);
/* Returns a host's link rate in MB/s, or 0. Warns of each line that is not understood. */
uint32_t hki_tuned_load_rate(const char *path, const char *host);
/* Adds the link rates of the hosts that the file lacks, or warns. */
void hki_tuned_save_rates(const char *path, const hk_comm *, const hki_link_facts *of_host);
/* Detects a file that was named by mistake: it has invalid lines and no valid one. */
bool hki_tuned_is_foreign(const char *text);

#endif

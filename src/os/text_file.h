/* SPDX-License-Identifier: Apache-2.0
 * Reads and updates text files that users edit and that several jobs may write at once. Functions
 * return 0 or -errno: -EINVAL for a special file, -EILSEQ for a binary one, -EFBIG from 1 MiB. */
#ifndef HKI_TEXT_FILE_H
#define HKI_TEXT_FILE_H

#include "base/base.h"

/* Reads a file into a string, which the caller frees with hki_free; NULL on failure. */
int hki_text_file_read(const char *path, char **text);

/* Sets *text to the new contents, from hki_alloc, or leaves it NULL to keep the old ones. */
typedef int hki_text_edit(const char *old, void *arg, char **text);
/* Applies `edit` under a lock, and creates the file if needed. Links, owner and mode are kept. The
 * file is replaced atomically where that allows it, else written in place. -EAGAIN: another
 * process has held the lock for 5 s. */
int hki_text_file_update(const char *path, hki_text_edit *edit, void *arg);

/* Describes a negative result. */
const char *hki_text_file_error(int error);

#endif

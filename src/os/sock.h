/* SPDX-License-Identifier: Apache-2.0
 * What the files of this module share for creating sockets. */
#ifndef HKI_SOCK_H
#define HKI_SOCK_H

#include "os/os.h"

#include <errno.h>
#include <unistd.h>

struct sockaddr_un;
/* Returns a nonblocking socket, or -errno. */
int hki_socket(int family, int type);
/* Closes a descriptor, and returns the -errno of the call before. */
static inline int hki_close_failed(int fd)
{
    const int error = errno;
    close(fd);
    return -error;
}
/* Fills the address of that name, and returns its length. */
uint32_t hki_unix_name(struct sockaddr_un *, const char *name);
bool hki_address_can_be_bound(const char *address);

#endif

/* SPDX-License-Identifier: Apache-2.0
 * One table of statuses: names, meanings, and the cause and remedy that `hocket info errors`
 * prints. */
#include "base/status.h"

static const hki_status_info table[] = {
    {HK_OK, "HK_OK", "success", "", ""},
    {HK_INVALID, "HK_INVALID", "invalid argument",
     "a pointer, count, rank, type or handle is wrong",
     "read hk_last_error, which names the argument, and repeat the call: nothing was sent"},
    {HK_UNSUPPORTED, "HK_UNSUPPORTED", "not supported",
     "the forced algorithm, type or option cannot do this call",
     "remove the forced choice, or use the one that the message names"},
    {HK_NO_MEMORY, "HK_NO_MEMORY", "out of memory", "an allocation failed",
     "lower memory use or raise `ulimit -v`"},
    {HK_WAIT_EXPIRED, "HK_WAIT_EXPIRED", "the wait's own limit passed",
     "the limit of hk_wait_for passed; the operation continues", "wait again"},
    {HK_FORKED, "HK_FORKED", "used after fork",
     "a communicator of the parent was used in a child process",
     "create communicators after fork, or exec"},
    {HK_SYSTEM, "HK_SYSTEM", "system call failed", "a system call failed; the message says which",
     "check the message and `ulimit -a`: it is usually a limit"},
    {HK_BOOT, "HK_BOOT", "ranks could not meet",
     "a rank did not arrive, the address is wrong, or another job answered",
     "check the address, the port and that all ranks started; HOCKET_DEBUG=INFO shows each step"},
    {HK_TIMEOUT, "HK_TIMEOUT", "time limit passed", "a rank is late, stuck or never made the call",
     "check the rank that the message names. HOCKET_TIMEOUT or options set the limit"},
    {HK_MISMATCH, "HK_MISMATCH", "ranks called different operations",
     "operation, type, count, reduction, root or order differ between ranks",
     "make all ranks call the same operations; the message shows both calls"},
    {HK_PEER_LOST, "HK_PEER_LOST", "a rank died",
     "its process ended, or the connection to it broke",
     "check that rank's output and exit code"},
    {HK_PEER_LEFT, "HK_PEER_LEFT", "a rank has left",
     "a rank destroyed its communicator while others still need it",
     "make all ranks call the same number of operations"},
    {HK_ABORTED, "HK_ABORTED", "aborted", "hk_comm_abort was called on some rank",
     "destroy the communicator"},
    {HK_CORRUPT, "HK_CORRUPT", "corrupt data from a peer",
     "a rank sent an invalid header or descriptor",
     "check that all ranks run the same version; otherwise check memory and network hardware"},
    {HK_NO_QUORUM, "HK_NO_QUORUM", "too few ranks are left",
     "hk_comm_shrink reached no majority, or the other ranks have excluded this one",
     "end this process; restart from a checkpoint unless other ranks continue"},
};

const hki_status_info *hki_status_table(size_t *n)
{
    *n = HKI_COUNT(table);
    return table;
}

static hki_status_info find(hk_status s)
{
    for (size_t i = 0; i < HKI_COUNT(table); i++)
        if (table[i].status == s) return table[i];
    return (hki_status_info){.name = "HK_?", .meaning = "unknown status"};
}

HK_API const char *hk_status_name(hk_status s) { return find(s).name; }
HK_API const char *hk_status_string(hk_status s) { return find(s).meaning; }
HK_API int hk_breaks(hk_status s) { return s <= HK_TIMEOUT; }
HK_API int hk_version(void) { return HK_VERSION; }

/* SPDX-License-Identifier: Apache-2.0
 * The folder through which replacements join the job. */
#include "launch.h"

#include "common/output.h"

#include <dirent.h>
#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#define PREFIX "/hocket-join."

const char *launch_join_dir_given(void)
{
    const char *dir = hki_env("HOCKET_JOIN_DIR");
    if (!dir || !*dir || hki_is_off(dir)) return NULL;
    return hki_env("HOCKET_LAUNCH") && strstr(dir, PREFIX) ? NULL : dir; /* an outer job's */
}

bool launch_join_dir_create(launch_job *j)
{
    const bool admits = j->o->max_respawns || (j->o->min_ranks && j->o->addr);
    if (!admits || launch_join_dir_given()) return true;
    const char *tmp = getenv("TMPDIR");
    if (!tmp || *tmp != '/') tmp = "/tmp";
    snprintf(j->join_dir, sizeof j->join_dir, "%s" PREFIX "XXXXXX", tmp);
    if (mkdtemp(j->join_dir)) return true;
    output_line(stderr, "%s: cannot create a folder for joins in %s: %s: set TMPDIR", j->o->name,
                tmp, strerror(errno));
    return false;
}

void launch_join_dir_remove(const launch_job *j)
{
    DIR *dir = *j->join_dir ? opendir(j->join_dir) : NULL;
    if (!dir) return;
    for (const struct dirent *e; (e = readdir(dir));)
        unlinkat(dirfd(dir), e->d_name, 0);
    closedir(dir);
    rmdir(j->join_dir);
}

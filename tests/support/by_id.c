/* SPDX-License-Identifier: Apache-2.0
 *
 * A rank of a job that meets by an id in a file: by_id RANK RANKS FILE. Rank 0 writes the file;
 * what it then adds up with the others must be right. */
#include <hocket/hocket.h>

#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

/* Written elsewhere and renamed, so that the others never read a part of it. */
static int give(const hk_id *id, const char *path)
{
    char draft[500];
    snprintf(draft, sizeof draft, "%s.draft", path);
    const int fd = open(draft, O_WRONLY | O_CREAT | O_TRUNC, 0600);
    if (fd < 0 || write(fd, id, sizeof *id) != sizeof *id || close(fd)) return 0;
    return !rename(draft, path);
}

static int take(hk_id *id, const char *path)
{
    int fd;
    while ((fd = open(path, O_RDONLY)) < 0)
        usleep(1000);
    return read(fd, id, sizeof *id) == sizeof *id && !close(fd);
}

int main(int argc, char **argv)
{
    if (argc != 4) return 2;
    const int rank = atoi(argv[1]), ranks = atoi(argv[2]);
    hk_id id;
    hk_comm *comm;
    if (rank == 0 ? hk_id_create(&id) || !give(&id, argv[3]) : !take(&id, argv[3])) {
        perror(argv[3]);
        return 3;
    }
    if (hk_comm_create(&comm, ranks, rank, &id, NULL)) {
        fprintf(stderr, "%s\n", hk_last_error(NULL));
        return 3;
    }
    int x[1000], wrong = 0;
    for (int i = 0; i < 1000; i++)
        x[i] = (rank + 1) * i;
    if (hk_all_reduce(x, x, 1000, HK_I32, HK_SUM, comm, NULL, NULL)) {
        fprintf(stderr, "%s\n", hk_last_error(comm));
        return 3;
    }
    for (int i = 0; i < 1000; i++)
        wrong += x[i] != ranks * (ranks + 1) / 2 * i;
    hk_comm_destroy(comm);
    return wrong > 0;
}

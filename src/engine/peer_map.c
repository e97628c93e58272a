/* SPDX-License-Identifier: Apache-2.0
 * Maps the segments of peers. */
#include "engine/process.h"

#include "os/os.h"

/* Where the view with that token is linked, or, if there is none, where its list ends. */
static hki_view **place_of_view(hki_engine *e, uint64_t token)
{
    hki_view **at = &e->views[token % HKI_VIEWS];
    while (*at && (*at)->token != token)
        at = &(*at)->next;
    return at;
}

hki_view *hki_engine_view(hki_engine *e, int fd, uint64_t token, const char *bell)
{
    hki_view **at = place_of_view(e, token);
    if (*at)
        hki_close(fd);
    else if (fd < 0 || !(*at = hki_view_open(fd, token, bell, hki_launcher_find_head(e, token),
                                             e->maps_whole)))
        return NULL;
    (*at)->users++;
    return *at;
}

hki_view *hki_engine_view_own(hki_engine *e, const hki_segment *s, const char *bell)
{
    hki_view **at = place_of_view(e, s->token);
    if (!*at && !(*at = hki_view_of(s, bell))) return NULL;
    (*at)->users++;
    return *at;
}

void hki_engine_unview(hki_engine *e, hki_view *v)
{
    HKI_ASSERT(v->users);
    if (--v->users) return;
    hki_view **at = place_of_view(e, v->token);
    HKI_ASSERT(*at == v);
    *at = v->next;
    hki_view_close(v);
}

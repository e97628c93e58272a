/* SPDX-License-Identifier: Apache-2.0 */
#include "tune/wish.h"

#include "base/value.h"

#include <stdio.h>
#include <string.h>

hki_wish hki_wish_for(const hki_algo *a)
{
    if (!a) return 0;
    hki_wish n = 0;
    while (hki_algos[n] != a)
        n++;
    HKI_ASSERT(n < 254);
    return n + 1;
}

const hki_algo *hki_wish_at(hki_wish w, unsigned k)
{
    const hki_wish n = k < 7 ? w >> 8 * k & 0xff : 0;
    return n ? hki_algos[n - 1] : NULL;
}

bool hki_wish_excludes(hki_wish w, const hki_algo *a)
{
    bool named = false;
    for (unsigned k = 0; hki_wish_at(w, k); k++)
        named = named || hki_wish_at(w, k) == a;
    return named && w >= HKI_WISH_NOT;
}

/* false: there is no room for another one, or it is said both ways. */
static bool add(hki_wish *w, const hki_algo *a, bool not )
{
    unsigned k = 0;
    while (hki_wish_at(*w, k))
        k++;
    if (k == 7 || (k && (*w >= HKI_WISH_NOT) != not )) return false;
    *w |= hki_wish_for(a) << 8 * k | (not ? HKI_WISH_NOT : 0);
    return true;
}

/* One name, for one operation or for all. */
static bool take_name(hki_forced *f, hki_op only, const char *name, bool not, char error[160])
{
    bool any = false;
    HKI_EACH_COLLECTIVE (op) {
        const hki_algo *a = only == HKI_OPS || only == op ? hki_algo_find((hki_op)op, name) : NULL;
        if (!a) continue;
        any = true;
        if (add(&f->by_op[op], a, not )) continue;
        return hki_reject(error, 160, "up to 7 algorithms of %s are possible, all with ^ or none",
                          hki_op_name((hki_op)op));
    }
    if (!any)
        snprintf(error, 160, "unknown algorithm '%.40s'%s%.20s; `hocket info algos` lists them",
                 name, only == HKI_OPS ? "" : " for ", only == HKI_OPS ? "" : hki_op_name(only));
    return any;
}

/* Parses one comma-separated list. Names after "OPERATION:" go to `specific`, others to `general`.
 * So does a later name that the operation lacks, as in "broadcast:chain,ring". */
static bool take_list(char *list, hki_forced *specific, hki_forced *general, char error[160])
{
    hki_op only = HKI_OPS;
    bool exclude = false;
    for (char *name; (name = strsep(&list, ","));) {
        char *colon = strchr(name, ':');
        if (colon) {
            *colon = 0;
            exclude = false;
            name = hki_strip(name);
            if (!hki_op_parse(name, &only) || !hki_op_is_collective(only))
                return hki_reject(error, 160, "unknown operation '%.40s' in algorithm choice",
                                  name);
            name = colon + 1;
        }
        name = hki_strip(name);
        /* As of NCCL_ALGO, ^ stands before a list. */
        exclude = exclude || *name == '^';
        name = hki_strip(name + (*name == '^'));
        if (!*name) continue;
        if (only != HKI_OPS && !colon && !exclude && !hki_algo_find(only, name)) only = HKI_OPS;
        if (!take_name(only == HKI_OPS ? general : specific, only, name, exclude, error))
            return false;
    }
    return true;
}

bool hki_forced_parse(const char *text, hki_forced *f, char error[160])
{
    char copy[512], *rest = copy;
    hki_forced general = {0};
    memset(f, 0, sizeof *f);
    if (!text) return true;
    if (snprintf(copy, sizeof copy, "%s", text) >= (int)sizeof copy)
        return hki_reject(error, 160, "the algorithm choice is too long");
    while (rest)
        if (!take_list(strsep(&rest, ";"), f, &general, error)) return false;
    /* General names follow an operation's own, unless only one of the two lists has ^. */
    HKI_EACH_COLLECTIVE (op) {
        const hki_wish names = general.by_op[op];
        for (unsigned k = 0; hki_wish_at(names, k); k++)
            add(&f->by_op[op], hki_wish_at(names, k), names >= HKI_WISH_NOT);
    }
    return true;
}

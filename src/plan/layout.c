/* SPDX-License-Identifier: Apache-2.0 */
#include "plan/layout.h"

#include "base/value.h"

#include <ctype.h>
#include <string.h>

/* Fills host[] and returns the number of hosts. lowest: room for the lowest rank of each host. */
static uint32_t number_hosts(uint32_t ranks, const uint32_t *key, uint32_t *lowest, uint32_t *host)
{
    uint32_t hosts = 0, highest = 0;
    for (uint32_t r = 0; r < ranks; r++) {
        /* Ascending keys are found at once: there can be very many hosts. */
        uint32_t h = key[r] > highest ? hosts : 0;
        highest = (uint32_t)hki_max(highest, key[r]);
        while (h < hosts && key[lowest[h]] != key[r])
            h++;
        if (h == hosts) lowest[hosts++] = r;
        host[r] = h;
    }
    return hosts;
}

/* `arrays` has room for host, member and first. */
static void init(hki_layout *l, uint32_t ranks, uint32_t *arrays)
{
    *l = (hki_layout){.ranks = ranks, .host = arrays, .member = arrays + ranks};
    l->first = l->member + ranks;
}

/* Derives the other fields from host[] and hosts. */
static void list_members(hki_layout *l)
{
    const uint32_t ranks = l->ranks;
    memset(l->first, 0, (l->hosts + 1) * sizeof *l->first);
    for (uint32_t r = 0; r < ranks; r++)
        l->most = (uint32_t)hki_max(l->most, ++l->first[l->host[r]]);
    for (uint32_t h = 0; h < l->hosts; h++)
        l->first[h + 1] += l->first[h];
    l->equal = l->most * l->hosts == ranks;
    l->consecutive = true;
    for (uint32_t r = ranks; r-- > 0;) {
        l->member[--l->first[l->host[r]]] = r;
        l->consecutive = l->consecutive && (!r || l->host[r] >= l->host[r - 1]);
    }
}

/* A layout, its levels and its sites are one allocation. Each has host, member, first, rate and
 * share. */
enum { SITES_AT = 1 + HKI_LEVELS, MODEL_AT, LAYOUTS };
static size_t entries_of(uint32_t ranks) { return 5 * (size_t)ranks + 2; }

hki_layout *hki_layout_new(uint32_t ranks, const uint32_t *key)
{
    HKI_ASSERT(ranks);
    hki_layout *l = hki_alloc(LAYOUTS * sizeof *l + MODEL_AT * entries_of(ranks) * sizeof *l->host);
    if (!l) return NULL;
    init(l, ranks, (uint32_t *)(l + LAYOUTS));
    l->hosts = number_hosts(ranks, key, l->member, l->host);
    list_members(l);
    l->level[HKI_NUMA] = l->level[HKI_L3] = l;
    return l;
}

void hki_layout_set_model(hki_layout *l, const hki_layout *shape)
{
    hki_layout *model = l + MODEL_AT;
    l->model = shape ? model : NULL;
    if (!shape) return;
    *model = *shape;
    model->slowest_rate = l->slowest_rate;
    model->latency_ns = l->latency_ns;
}

/* ---- Locality */

/* Divides each group of `outer` by id. Returns `outer` if that divides none, and else `inner`. */
static const hki_layout *divide(const hki_layout *outer, const uint32_t *id, hki_layout *inner)
{
    uint32_t *id_of = inner->member; /* by group, until the members are listed */
    for (uint32_t h = 0; id && h < outer->hosts; h++) {
        const uint32_t first = inner->hosts;
        for (uint32_t i = outer->first[h]; i < outer->first[h + 1]; i++) {
            const uint32_t r = outer->member[i];
            uint32_t group = first;
            while (group < inner->hosts && id_of[group] != id[r])
                group++;
            if (group == inner->hosts) id_of[inner->hosts++] = id[r];
            inner->host[r] = group;
        }
    }
    if (inner->hosts <= outer->hosts) return outer;
    list_members(inner);
    return inner;
}

void hki_layout_set_locality(hki_layout *l, const uint32_t *node, const uint32_t *l3)
{
    for (uint32_t i = 1; i <= HKI_LEVELS; i++)
        init(l + i, l->ranks, l->host + i * entries_of(l->ranks));
    l->level[HKI_NUMA] = divide(l, node, l + 1);
    l->level[HKI_L3] = divide(l->level[HKI_NUMA], l3, l + 2);
}

void hki_layout_group_ids(const hki_layout *l, uint32_t size, uint32_t *id)
{
    for (uint32_t i = 0; i < l->ranks; i++)
        id[l->member[i]] = size ? (i - l->first[l->host[l->member[i]]]) / size : 0;
}

/* ---- Sites */

void hki_layout_set_sites(hki_layout *l, const uint32_t *id, bool is_declared)
{
    hki_layout *sites = l + SITES_AT;
    init(sites, l->hosts, l->host + SITES_AT * entries_of(l->ranks));
    uint32_t *lowest = sites->member; /* host of each site, until the members are listed */
    sites->hosts = number_hosts(l->hosts, id, lowest, sites->host);
    for (uint32_t h = 0; h < l->hosts; h++) {
        sites->host[h] = 0;
        for (uint32_t site = 0; site < sites->hosts; site++)
            sites->host[h] += id[lowest[site]] < id[h];
    }
    list_members(sites);
    l->declares_sites = is_declared && sites->hosts < l->hosts;
    l->sites = sites->hosts > 1 && sites->hosts < l->hosts ? sites : NULL;
}

/* ---- Rates */

/* A host that owns the part x of a vector of n bytes sends (1 - x) n of sums to other hosts and
 * (H - 1) x n of results, and receives as much. Each must send n at least, and all of them together
 * 2 (H - 1) n. So the time is
 *     T = n max(1 / least rate, 2 (H - 1) / sum of rates),
 * and it is reached if x = (T rate / n - 1) / (H - 2). With two hosts each x is right. */
static void share_by_rate(hki_layout *l)
{
    const uint64_t H = l->hosts, shares = HKI_LAYOUT_SHARES * H;
    uint64_t least = UINT64_MAX, sum = 0, owned = 0;
    for (uint32_t h = 0; h < H; h++) {
        least = hki_min(least, l->rate[h]);
        sum += l->rate[h];
    }
    /* Either all links are busy all the time, or only the slowest, whose host then owns nothing.
     * x is (times rate - less) / all. */
    const bool balanced = 2 * (H - 1) * least >= sum;
    const uint64_t times = H < 3      ? 0
                           : balanced ? 2 * (H - 1)
                                      : 1,
                   less = balanced ? sum : least, all = times * sum - H * less;
    for (uint32_t h = 0; h < H; h++) {
        owned += times * l->rate[h] - less;
        l->share[h + 1] = (uint32_t)(H < 3 ? (h + 1) * shares / H
                                           : (2 * shares * owned + all) / (2 * all));
    }
}

void hki_layout_set_rates(hki_layout *l, const uint32_t *rate)
{
    l->rate = l->first + l->ranks + 1;
    l->share = l->rate + l->ranks;
    memcpy(l->rate, rate, l->hosts * sizeof *rate);
    share_by_rate(l);
}

/* ---- Text */

/* The next number of text[*at .. len), which is at most `most`. */
static bool number(const char *text, size_t len, size_t *at, uint32_t most, uint32_t *v)
{
    for (size_t n; (n = hki_space_length(text + *at, len - *at));)
        *at += n;
    if (*at == len || !isdigit((unsigned char)text[*at])) return false;
    for (*v = 0; *at < len && isdigit((unsigned char)text[*at]); ++*at) {
        *v = 10 * *v + (uint32_t)(text[*at] - '0');
        if (*v > most) return false;
    }
    for (size_t n; (n = hki_space_length(text + *at, len - *at));)
        *at += n;
    return true;
}

/* "3+2+1", or "4" for a single host. Returns the number of ranks; 0: this is no such text. */
static uint32_t read_sizes(const char *text, size_t len, uint32_t key[HKI_LAYOUT_RANKS])
{
    uint32_t ranks = 0, size;
    for (size_t at = 0, host = 0;; at++, host++) {
        if (!number(text, len, &at, HKI_LAYOUT_RANKS - ranks, &size) || !size) return 0;
        for (uint32_t i = 0; i < size; i++)
            key[ranks++] = (uint32_t)host;
        if (at == len) return ranks;
        if (text[at] != '+') return 0;
    }
}

/* "0 1 0 2 1 0" */
static uint32_t read_hosts(const char *text, size_t len, uint32_t key[HKI_LAYOUT_RANKS])
{
    uint32_t ranks = 0;
    for (size_t at = 0; at < len; ranks++)
        if (ranks == HKI_LAYOUT_RANKS || !number(text, len, &at, HKI_LAYOUT_RANKS - 1, &key[ranks]))
            return 0;
    return ranks;
}

/* Reads either form, up to the next letter. Returns the number of ranks, or 0. */
static uint32_t read_groups(const char *text, size_t len, size_t *at,
                            uint32_t key[HKI_LAYOUT_RANKS])
{
    const size_t from = *at;
    while (*at < len && !(isascii(text[*at]) && isalpha((unsigned char)text[*at])))
        ++*at;
    const uint32_t ranks = read_sizes(text + from, *at - from, key);
    return ranks ? ranks : read_hosts(text + from, *at - from, key);
}

static const char *const level_names[HKI_LEVELS] = {"numa", "l3"};

static bool take_word(const char *text, size_t len, size_t *at, const char *word)
{
    const size_t n = strlen(word);
    if (len - *at < n || strncasecmp(text + *at, word, n)) return false;
    for (*at += n; *at < len && isblank((unsigned char)text[*at]);)
        ++*at;
    return true;
}

/* Reads the groups of n members. `*size` is set instead, if they are given as one number. */
static bool read_level(const char *text, size_t len, size_t *at, uint32_t n,
                       uint32_t id[HKI_LAYOUT_RANKS], uint32_t *size)
{
    size_t end = *at;
    const uint32_t members = read_groups(text, len, at, id);
    if (!number(text, *at, &end, HKI_LAYOUT_RANKS, size) || end != *at) *size = 0;
    return *size || members == n;
}

bool hki_layout_read_sites(const char *text, size_t len, hki_layout *l)
{
    uint32_t site[HKI_LAYOUT_RANKS] = {0}, size;
    size_t at = 0;
    if (l->hosts > HKI_LAYOUT_RANKS || !read_level(text, len, &at, l->hosts, site, &size))
        return false;
    for (uint32_t h = 0; size && h < l->hosts; h++)
        site[h] = h / size;
    hki_layout_set_sites(l, site, !take_word(text, len, &at, "detected"));
    return at == len;
}

/* "numa 4+2 l3 2 sites 2+2 detected" */
static bool read_levels(const char *text, size_t len, size_t at, hki_layout *l)
{
    uint32_t id[HKI_LEVELS][HKI_LAYOUT_RANKS] = {0}, size;
    for (hki_level i = 0; i < HKI_LEVELS; i++) {
        if (!take_word(text, len, &at, level_names[i])) continue;
        if (!read_level(text, len, &at, l->ranks, id[i], &size)) return false;
        if (size) hki_layout_group_ids(l, size, id[i]);
    }
    hki_layout_set_locality(l, id[HKI_NUMA], id[HKI_L3]);
    if (!take_word(text, len, &at, "sites")) return at == len;
    return hki_layout_read_sites(text + at, len - at, l);
}

hk_status hki_layout_read(const char *text, size_t len, hki_layout **l, const char **error)
{
    size_t at = 0;
    uint32_t key[HKI_LAYOUT_RANKS], ranks = read_groups(text, len, &at, key);
    *l = NULL;
    *error = "hosts are written 3+2+1, the ranks of each, or 0 1 0 2 1 0, the host of each rank";
    if (!ranks) return HK_INVALID;
    *error = "out of memory for the layout";
    *l = hki_layout_new(ranks, key);
    if (!*l) return HK_NO_MEMORY;
    if (at == len || read_levels(text, len, at, *l)) return HK_OK;
    *error = "hosts are written 3+2+1, or with groups of all ranks and hosts: 6 numa 4+2 l3 2, "
             "2+2+2 sites 2+1";
    hki_free(*l);
    *l = NULL;
    return HK_INVALID;
}

/* Reads the next rate of a list, in MB/s: "0.25" (GB/s) and "2 gbit" are 250. An item ends at a
 * comma, or at a number that follows white space. */
static bool next_rate(const char *text, size_t len, size_t *at, uint32_t *mb_per_s)
{
    char item[64];
    size_t n = 0;
    double rate;
    for (bool gap = false; *at < len && text[*at] != ',';) {
        const size_t space = hki_space_length(text + *at, len - *at);
        if (gap && n && (isdigit((unsigned char)text[*at]) || text[*at] == '.')) break;
        if (n + 1 == sizeof item || !text[*at]) return false;
        if (!space) item[n++] = text[*at];
        gap = space != 0;
        *at += space ? space : 1;
    }
    item[n] = 0;
    if (!hki_parse_bandwidth(item, 1e9, &rate) || rate + 0.5 >= 1001e9) return false;
    *mb_per_s = (uint32_t)((rate + 0.5) / 1e6);
    return true;
}

hk_status hki_layout_read_rates(const char *text, size_t len, hki_layout *l, const char **error)
{
    uint32_t rate[HKI_LAYOUT_RANKS], n = 0;
    size_t at = 0;
    *error = "rates are numbers from 0.001 to 1000, one for each host";
    for (; at < len && n < l->hosts; n++) {
        if (!next_rate(text, len, &at, &rate[n]) || !rate[n]) return HK_INVALID;
        while (at < len && (isblank((unsigned char)text[at]) || text[at] == ','))
            at++;
    }
    if (n < l->hosts || at < len) return HK_INVALID;
    hki_layout_set_rates(l, rate);
    return HK_OK;
}

static void print_groups(const hki_layout *l, hki_writer *w)
{
    const uint32_t n = l->consecutive ? l->hosts : l->ranks;
    for (uint32_t i = 0; i < n; i++) {
        const uint32_t v = l->consecutive ? l->first[i + 1] - l->first[i] : l->host[i];
        const char *between = !i ? "" : l->consecutive ? "+" : " ";
        hki_append(w, "%s%u", between, v);
    }
}

void hki_layout_print(const hki_layout *l, hki_writer *w)
{
    print_groups(l, w);
    for (hki_level i = 0; i < HKI_LEVELS; i++) {
        if (!hki_layout_has_level(l, i)) continue;
        hki_append(w, " %s ", level_names[i]);
        print_groups(l->level[i], w);
    }
    if (l->declares_sites && !l->sites) hki_append(w, " sites %u", l->hosts);
    if (!l->sites) return;
    hki_append(w, " sites ");
    print_groups(l->sites, w);
    if (!l->declares_sites) hki_append(w, " detected");
}

void hki_layout_print_rates(const hki_layout *l, hki_writer *w)
{
    for (uint32_t h = 0; h < l->hosts; h++) {
        uint32_t digits = 3, fraction = l->rate[h] % 1000;
        for (; digits && fraction % 10 == 0; digits--)
            fraction /= 10;
        hki_append(w, digits ? "%s%u.%0*u" : "%s%u", h ? " " : "", l->rate[h] / 1000, (int)digits,
                   fraction);
    }
}

bool hki_layout_same(const hki_layout *a, const hki_layout *b)
{
    if (!a || !b) return a == b;
    if (a->ranks != b->ranks || a->hosts != b->hosts || !a->rate != !b->rate) return false;
    if (a->declares_sites != b->declares_sites || !a->sites != !b->sites) return false;
    if (a->is_uneven != b->is_uneven) return false;
    if (a->sites && memcmp(a->sites->host, b->sites->host, a->hosts * sizeof *a->host))
        return false;
    for (hki_level i = 0; i < HKI_LEVELS; i++)
        if (memcmp(a->level[i]->host, b->level[i]->host, a->ranks * sizeof *a->host)) return false;
    return !memcmp(a->host, b->host, a->ranks * sizeof *a->host) &&
           (!a->rate || !memcmp(a->rate, b->rate, a->hosts * sizeof *a->rate));
}

/* SPDX-License-Identifier: Apache-2.0
 *
 * The layout of a communicator: which rank is on which host, and how fast the hosts' links are. It
 * is equal on all ranks and never changes, so any thread may read it. Hosts are numbered by their
 * lowest rank.
 *
 * As text it is either "3+2+1", the ranks of each host if they are consecutive, or "0 1 0 2 1 0",
 * the host of each rank. Rates are "1 1 0.1", one for each host, in GB/s; what matters most is how
 * they compare. The hosts may be followed by "numa GROUPS" and by "l3 GROUPS". GROUPS are written
 * like hosts, or as one number: so many consecutive ranks of a host form a group. Last
 * come "sites GROUPS", whose members are hosts, and "detected" unless they are declared. */
#ifndef HKI_LAYOUT_H
#define HKI_LAYOUT_H

#include "base/base.h"

enum {
    HKI_LAYOUT_RANKS = 4096, /* more are refused in texts */
    HKI_LAYOUT_GROUP = 4,    /* ranks from which a group within a host repays an extra copy */
    HKI_LAYOUT_SHARES = 24   /* a host with an average link owns so many shares of a vector */
};

#define HKI_LOCALITY_UNKNOWN UINT32_MAX
#define HKI_HIGH_LATENCY_NS 375000 /* one way; LANs stay well below it */

/* The levels within a host, outermost first. */
typedef enum hki_level { HKI_NUMA, HKI_L3, HKI_LEVELS } hki_level;

typedef struct hki_layout {
    uint32_t ranks, hosts;
    uint32_t most;    /* ranks of the fullest host */
    bool equal;       /* all hosts have as many ranks */
    bool consecutive; /* the ranks of each host are */
    uint32_t *host;   /* of each rank */
    uint32_t *first;  /* hosts + 1 entries: host h has the ranks member[first[h] .. first[h + 1]) */
    uint32_t *member; /* ascending on each host */
    uint32_t *rate;   /* of each host's link, in MB/s; NULL: all are alike */
    uint32_t *share;  /* with rates, hosts + 1 entries: of share[hosts] equal shares of a vector,
                         host h  should own share[h] .. share[h + 1] */
    /* Of the slowest link, in MB/s, and the longest latency; 0: not known. They are no part of the
     * text, and only select and pipeline algorithms. */
    uint32_t slowest_rate, latency_ns;
    /* A layout whose "ranks" are the hosts, and whose "hosts" are the sites, in the order of their
     * ids. NULL if there is one site, or one for each host. */
    const struct hki_layout *sites;
    bool declares_sites; /* they may change results, and only messages between them are encoded */
    /* Layouts whose "hosts" are the NUMA nodes and the L3 groups; they have no levels themselves.
     * Groups within one outer group have consecutive numbers. A level that divides nothing points
     * to the one above it, or to this layout. */
    const struct hki_layout *level[HKI_LEVELS];
    /* The layout in whose order sums are formed (plan/siblings.h); NULL: this one. */
    const struct hki_layout *model;
    bool is_uneven; /* it is the model of groups whose ranks share hosts in different ways */
    bool rounds_per_rank; /* and their large 16-bit sums go around the ring too */
} hki_layout;

/* Ranks with equal keys share a host. The caller frees the layout with hki_free. NULL: no memory.
 */
hki_layout *hki_layout_new(uint32_t ranks, const uint32_t *key);
/* Says how fast each host's link is: above 0, in MB/s. */
void hki_layout_set_rates(hki_layout *, const uint32_t *rate);
/* Sets each rank's NUMA node and L3 cache. Ids are compared within a host, and ranks with
 * HKI_LOCALITY_UNKNOWN form one group there. An array may be NULL: unknown for all ranks. */
void hki_layout_set_locality(hki_layout *, const uint32_t *node, const uint32_t *l3);
/* Sets each host's site. */
void hki_layout_set_sites(hki_layout *, const uint32_t *id, bool is_declared);
/* Sets the model to a view of `shape` that has this layout's links. `shape` must outlive it. */
void hki_layout_set_model(hki_layout *, const hki_layout *shape);
/* Fills id[] by rank, such that each group has `size` consecutive ranks of a host; 0: all. */
void hki_layout_group_ids(const hki_layout *, uint32_t size, uint32_t *id);
/* Reads what follows "sites", for up to HKI_LAYOUT_RANKS hosts. Returns false if it is wrong. */
bool hki_layout_read_sites(const char *text, size_t len, hki_layout *);
/* Reads text[0 .. len). HK_INVALID or HK_NO_MEMORY: *error is a static text. */
hk_status hki_layout_read(const char *text, size_t len, hki_layout **, const char **error);
/* Reads the rates of a layout, separated by blanks or commas. HK_INVALID: *error is a static text,
 * and the layout is as it was. */
hk_status hki_layout_read_rates(const char *text, size_t len, hki_layout *, const char **error);
/* Append the text that the two functions above read. */
void hki_layout_print(const hki_layout *, hki_writer *);
void hki_layout_print_rates(const hki_layout *, hki_writer *);
/* NULL equals only NULL. */
bool hki_layout_same(const hki_layout *, const hki_layout *);

static inline uint32_t hki_layout_first_rank(const hki_layout *l, uint32_t host)
{
    return l->member[l->first[host]];
}

/* Returns a host's rank with this index, which wraps around. */
static inline uint32_t hki_layout_member(const hki_layout *l, uint32_t host, uint32_t index)
{
    return l->member[l->first[host] + index % (l->first[host + 1] - l->first[host])];
}

/* Returns a rank's index among those of its host. */
static inline uint32_t hki_layout_index(const hki_layout *l, uint32_t rank)
{
    const uint32_t *member = l->member + l->first[l->host[rank]];
    uint32_t index = 0;
    while (member[index] != rank)
        index++;
    return index;
}

/* Several hosts, and several ranks on at least one of them? */
static inline bool hki_layout_hierarchical(const hki_layout *l)
{
    return l && l->hosts > 1 && l->hosts < l->ranks;
}

static inline bool hki_layout_has_high_latency(const hki_layout *l)
{
    return l && l->latency_ns >= HKI_HIGH_LATENCY_NS;
}

static inline bool hki_layout_separates(const hki_layout *l, uint32_t a, uint32_t b)
{
    return l->host[a] != l->host[b];
}

static inline bool hki_layout_separates_sites(const hki_layout *l, uint32_t a, uint32_t b)
{
    return l->sites && hki_layout_separates(l->sites, l->host[a], l->host[b]);
}

/* Returns whether a codec would apply to any message. */
static inline bool hki_layout_encodes(const hki_layout *l)
{
    return l->declares_sites ? l->sites != NULL : l->hosts > 1;
}

/* Returns whether a level has more groups than the one above it. */
static inline bool hki_layout_has_level(const hki_layout *l, hki_level level)
{
    return l && l->level[level]->hosts > (level ? l->level[level - 1] : l)->hosts;
}

/* Returns whether its groups are also large enough to be summed on their own. */
static inline bool hki_layout_nests(const hki_layout *l, hki_level level)
{
    return hki_layout_has_level(l, level) && l->level[level]->most >= HKI_LAYOUT_GROUP;
}

/* Returns what hierarchical algorithms take for hosts. On a single host that is the outermost
 * hierarchical level, if there is one. */
static inline const hki_layout *hki_layout_outermost(const hki_layout *l)
{
    for (hki_level i = 0; l && l->hosts == 1 && !l->rate && i < HKI_LEVELS; i++)
        if (hki_layout_hierarchical(l->level[i])) return l->level[i];
    return l;
}

#endif

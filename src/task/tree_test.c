/* SPDX-License-Identifier: Apache-2.0
 * Compares the tree with a linear search, and checks that it stays shallow. */
#include "task/tree.h"
#include "test.h"

enum { NODES = 300, KEYS = 400 };

static void searches_agree_with_a_scan(void **state)
{
    hki_tree_node nodes[NODES] = {0}, *root = NULL;
    bool present[NODES] = {false};
    hki_prng prng = {1};
    for (int step = 0; step < 20000; step++) {
        const uint64_t i = hki_prng_below(&prng, NODES), key = hki_prng_below(&prng, KEYS);
        if (present[i])
            hki_tree_remove(&root, &nodes[i]);
        else
            hki_tree_insert(&root, &nodes[i], key, i, 1 + hki_prng_below(&prng, 20));
        present[i] = !present[i];

        const uint64_t start = hki_prng_below(&prng, KEYS), before = hki_prng_below(&prng, NODES);
        const hki_tree_node *first = NULL, *last = NULL;
        for (uint64_t k = 0; k < NODES; k++) {
            const hki_tree_node *n = &nodes[k];
            if (!present[k]) continue;
            if (n->key >= start && (!first || n->key < first->key)) first = n;
            const bool overlaps = k < before && n->key < start + 3 && n->end > start;
            if (overlaps && (!last || n->key >= last->key)) last = n;
        }
        assert_ptr_equal(hki_tree_lower_bound(root, start), first);
        assert_ptr_equal(hki_tree_overlap(root, start, start + 3, before), last);
    }
}

static size_t height(const hki_tree_node *n)
{
    return n ? 1 + hki_max(height(n->left), height(n->right)) : 0;
}

static void sorted_input_gives_a_shallow_tree(void **state)
{
    static hki_tree_node nodes[1 << 16];
    hki_tree_node *root = NULL;
    for (size_t i = 0; i < HKI_COUNT(nodes); i++)
        hki_tree_insert(&root, &nodes[i], i, i, 0);
    assert_in_range(height(root), 17, 50);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(searches_agree_with_a_scan),
        cmocka_unit_test(sorted_input_gives_a_shallow_tree),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}

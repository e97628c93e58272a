/* SPDX-License-Identifier: Apache-2.0
 *
 * An intrusive search tree, sorted by key and then by order. It is a treap (Seidel and Aragon,
 * "Randomized Search Trees", 1996) that doubles as an interval tree. Operations take expected
 * logarithmic time and never allocate. The caller owns the nodes; an empty tree is NULL. */
#ifndef HKI_TREE_H
#define HKI_TREE_H

#include "base/base.h"

typedef struct hki_tree_node {
    struct hki_tree_node *left, *right;
    uint64_t key, order;         /* order is unique within a tree */
    uint64_t end;                /* of the interval [key, end) */
    uint64_t max_end, min_order; /* of the subtree */
} hki_tree_node;

/* The general cases of the next two functions. Most trees hold at most one node. */
HKI_EXPORT void hki_tree_link(hki_tree_node **root, hki_tree_node *node);
HKI_EXPORT void hki_tree_unlink(hki_tree_node **root, const hki_tree_node *node);

/* `length` is that of the interval, or 0 if the tree is not searched for overlaps. */
static inline void hki_tree_insert(hki_tree_node **root, hki_tree_node *node, uint64_t key,
                                   uint64_t order, uint64_t length)
{
    node->left = node->right = NULL;
    node->key = key;
    node->order = node->min_order = order;
    node->end = node->max_end = key + length;
    if (*root)
        hki_tree_link(root, node);
    else
        *root = node;
}

/* The node must be in the tree. */
static inline void hki_tree_remove(hki_tree_node **root, const hki_tree_node *node)
{
    if (*root == node && !node->left)
        *root = node->right;
    else
        hki_tree_unlink(root, node);
}

/* The node's fields may be stale. */
bool hki_tree_has(const hki_tree_node *root, const hki_tree_node *node);

/* Returns the last node with an order below `before` that overlaps [start, end), or NULL. */
hki_tree_node *hki_tree_overlap(hki_tree_node *root, uint64_t start, uint64_t end, uint64_t before);

/* Returns the first node with at least this key, or NULL. */
static inline hki_tree_node *hki_tree_lower_bound(hki_tree_node *root, uint64_t key)
{
    hki_tree_node *found = NULL;
    for (; root; root = root->key < key ? root->right : root->left)
        if (root->key >= key) found = root;
    return found;
}

/* Returns the first node with this key, or NULL. */
static inline hki_tree_node *hki_tree_find(hki_tree_node *root, uint64_t key)
{
    hki_tree_node *found = hki_tree_lower_bound(root, key);
    return found && found->key == key ? found : NULL;
}

/* Returns the node before this one, which is in the tree, or NULL. */
static inline hki_tree_node *hki_tree_previous(hki_tree_node *root, const hki_tree_node *node)
{
    hki_tree_node *found = NULL;
    for (; root; root = found == root ? root->right : root->left)
        if (root->key < node->key || (root->key == node->key && root->order < node->order))
            found = root;
    return found;
}

/* Returns the struct that has `node` at this offset, or NULL for NULL. */
static inline void *hki_tree_owner(hki_tree_node *node, size_t offset)
{
    return node ? (uint8_t *)node - offset : NULL;
}

#endif

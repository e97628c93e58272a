/* SPDX-License-Identifier: Apache-2.0 */
#include "task/tree.h"

static uint64_t priority(const hki_tree_node *node) { return hki_mix(0, node->order); }

static bool precedes(const hki_tree_node *a, const hki_tree_node *b)
{
    return a->key != b->key ? a->key < b->key : a->order < b->order;
}

static void include(hki_tree_node *node, const hki_tree_node *below)
{
    if (!below) return;
    node->max_end = hki_max(node->max_end, below->max_end);
    node->min_order = hki_min(node->min_order, below->min_order);
}

static hki_tree_node *update(hki_tree_node *node)
{
    node->max_end = node->end;
    node->min_order = node->order;
    include(node, node->left);
    include(node, node->right);
    return node;
}

static void split(hki_tree_node *root, const hki_tree_node *pivot, hki_tree_node **left,
                  hki_tree_node **right)
{
    if (!root) {
        *left = *right = NULL;
    } else if (precedes(root, pivot)) {
        split(root->right, pivot, &root->right, right);
        *left = update(root);
    } else {
        split(root->left, pivot, left, &root->left);
        *right = update(root);
    }
}

static hki_tree_node *merge(hki_tree_node *left, hki_tree_node *right)
{
    if (!left || !right) return left ? left : right;
    if (priority(left) > priority(right)) {
        left->right = merge(left->right, right);
        return update(left);
    }
    right->left = merge(left, right->left);
    return update(right);
}

void hki_tree_link(hki_tree_node **root, hki_tree_node *node)
{
    while (*root && priority(*root) > priority(node)) {
        include(*root, node);
        root = precedes(node, *root) ? &(*root)->left : &(*root)->right;
    }
    if (*root) split(*root, node, &node->left, &node->right);
    *root = update(node);
}

void hki_tree_unlink(hki_tree_node **root, const hki_tree_node *node)
{
    hki_tree_node *top = *root;
    HKI_ASSERT(top);
    if (top == node) {
        *root = merge(top->left, top->right);
        return;
    }
    hki_tree_unlink(precedes(node, top) ? &top->left : &top->right, node);
    update(top);
}

bool hki_tree_has(const hki_tree_node *root, const hki_tree_node *node)
{
    while (root && root != node)
        root = precedes(node, root) ? root->left : root->right;
    return root != NULL;
}

hki_tree_node *hki_tree_overlap(hki_tree_node *root, uint64_t start, uint64_t end, uint64_t before)
{
    for (; root && root->max_end > start && root->min_order < before; root = root->left) {
        if (root->key >= end) continue;
        hki_tree_node *found = hki_tree_overlap(root->right, start, end, before);
        if (found) return found;
        if (root->end > start && root->order < before) return root;
    }
    return NULL;
}

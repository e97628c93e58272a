/* SPDX-License-Identifier: Apache-2.0 */
#include "binding/integers.h"

#include "binding/staging.h"

bool hki_py_integers_prepare(hki_py_work *w, hk_call *call, hk_options *options, int *operation)
{
    hki_py_operand *extra = &w->operands[HKI_PY_EXTRA];
    const int rank = w->queue->rank, ranks = w->queue->ranks;
    w->integers = (hki_py_integers){call->recv, call->op,
                                    *operation == HKI_PY_SCAN     ? rank + 1
                                    : *operation == HKI_PY_EXSCAN ? rank
                                                                  : ranks};
    /* Ranks compare the tag, which tells this call from one on an array, or with another op. */
    options->tag = INT32_MIN + (int)((intptr_t)call->op - (intptr_t)HK_SUM);
    call->options = options;
    if (call->op == HK_PROD) {
        options->tag += HK_REDOPS * (*operation + call->root * HKI_PY_SEND);
        *operation = HK_ALL_GATHER;
        call->recv = hki_py_work_stage(w, HKI_PY_EXTRA, (size_t)ranks * sizeof(int64_t));
        return call->recv != NULL;
    }
    const int64_t value = *(const int64_t *)call->send;
    int64_t *halves = extra->owner.scalar.halves;
    halves[0] = (uint32_t)value;
    halves[1] = (value - halves[0]) / (INT64_C(1) << 32);
    call->send = halves;
    call->recv = call->recv ? halves : NULL;
    call->count = 2;
    call->op = HK_SUM;
    return true;
}

static const int64_t *terms_of(const hki_py_work *w)
{
    const hki_py_operand *extra = &w->operands[HKI_PY_EXTRA];
    return extra->staging ? (const void *)extra->staging->data : extra->owner.scalar.halves;
}

bool hki_py_integers_store(hki_py_work *w)
{
    const hki_py_integers *x = &w->integers;
    const int64_t *terms = terms_of(w);
    if (x->op == HK_PROD) {
        int64_t product = 1;
        bool overflows = false;
        for (int r = 0; r < x->ranks; r++)
            overflows = (__builtin_mul_overflow(product, terms[r], &product) || overflows) &&
                        terms[r];
        return !overflows && memcpy(x->result, &product, sizeof product);
    }
    const __int128 sum = terms[0] + terms[1] * ((__int128)1 << 32);
    const __int128 result = x->op == HK_AVG ? sum / x->ranks : sum;
    const bool is_exact = result == (int64_t)result && (x->op != HK_AVG || !(sum % x->ranks));
    *x->result = (int64_t)result;
    return is_exact;
}

PyObject *hki_py_integers_result(hki_py_work *w)
{
    const hki_py_integers *x = &w->integers;
    if (x->op != HK_AVG && hki_py_integers_store(w)) return PyLong_FromLongLong(*x->result);
    const int64_t *terms = terms_of(w);
    if (x->op != HK_PROD)
        return HKI_PY_HOOK("integer_sum", "LLi", terms[0], terms[1],
                           x->op == HK_AVG ? x->ranks : 0);
    return HKI_PY_HOOK(
        "integer_product", "N",
        PyBytes_FromStringAndSize((const char *)terms, x->ranks * (ptrdiff_t)sizeof *terms));
}

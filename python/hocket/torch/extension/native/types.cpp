// SPDX-License-Identifier: Apache-2.0
#include "types.hpp"

#include "torch_versions.hpp"

#include <bit>
#include <cmath>
#include <map>

namespace hocket {
namespace {

// Returns HK_DTYPES for a type that hocket cannot compute with.
hk_dtype numeric_type(at::ScalarType type)
{
    switch (type) {
    case at::kChar:
        return HK_I8;
    case at::kByte:
        return HK_U8;
    case at::kShort:
        return HK_I16;
    case at::kUInt16:
        return HK_U16;
    case at::kInt:
        return HK_I32;
    case at::kUInt32:
        return HK_U32;
    case at::kLong:
        return HK_I64;
    case at::kUInt64:
        return HK_U64;
    case at::kHalf:
        return HK_F16;
    case at::kBFloat16:
        return HK_BF16;
    case at::kFloat:
        return HK_F32;
    case at::kDouble:
        return HK_F64;
    default:
        return HK_DTYPES;
    }
}

// The handles of a thread's latest factors. A call has one factor, and needs its handle only until
// it is issued. Keeping them lets the library find its plans again.
struct Factors {
    static constexpr size_t most = 8;
    std::map<uint64_t, hk_redop> handles; // by the factor's bits

    ~Factors() { clear(); }
    void clear()
    {
        for (const auto &[bits, handle] : handles)
            hk_op_free(handle);
        handles.clear();
    }
};

hk_redop premul_sum(const Caller &caller, const c10d::ReduceOp &op)
{
    thread_local Factors factors;
    const auto *given = dynamic_cast<const PreMulSumSupplement *>(op.supplement_.get());
    if (!given) caller.fail(HK_INVALID, "ReduceOp.PREMUL_SUM has no factor");
    const double factor = given->tensor_factor.defined() ? given->tensor_factor.item<double>()
                                                         : given->double_factor;
    if (std::isnan(factor)) caller.fail(HK_INVALID, "the factor of PREMUL_SUM is NaN");
    const auto bits = std::bit_cast<uint64_t>(factor);
    if (const auto known = factors.handles.find(bits); known != factors.handles.end())
        return known->second;
    if (factors.handles.size() == Factors::most) factors.clear();
    hk_redop handle;
    if (const hk_status status = hk_op_premul_sum(factor, &handle))
        caller.fail(status, hk_last_error(nullptr));
    return factors.handles[bits] = handle;
}

} // namespace

ElementType element_type(at::ScalarType type)
{
    const hk_dtype dtype = numeric_type(c10::toRealValueType(type));
    if (dtype != HK_DTYPES) return {dtype, c10::isComplexType(type) ? 2U : 1U};
    const size_t size = c10::elementSize(type);
    return {size == 1 ? HK_U8 : size == 2 ? HK_U16 : size == 4 ? HK_U32 : HK_U64, 1};
}

Reduction reduction(const Caller &caller, at::ScalarType type, const c10d::ReduceOp &reduce_op)
{
    struct Row {
        const char *name;
        hk_redop numbers, booleans;
    };
    // In the order of c10d::ReduceOp::RedOpType.
    static const Row rows[] = {
        {"SUM", HK_SUM, HK_MAX}, {"AVG", HK_AVG, nullptr},   {"PRODUCT", HK_PROD, HK_MIN},
        {"MIN", HK_MIN, HK_MIN}, {"MAX", HK_MAX, HK_MAX},    {"BAND", HK_BAND, HK_MIN},
        {"BOR", HK_BOR, HK_MAX}, {"BXOR", HK_BXOR, HK_BXOR}, {"PREMUL_SUM", nullptr, nullptr}};
    using Op = c10d::ReduceOp;
    const Op::RedOpType op = reduce_op.op_;
    if (op >= std::size(rows)) caller.fail(HK_INVALID, "op is not a reduction");
    const Row &row = rows[op];
    const auto refuse = [&](const std::string &what) {
        caller.fail(HK_UNSUPPORTED, "Cannot use ReduceOp.", row.name, " with ", what);
    };
    const ElementType element = element_type(type);
    if (type == at::kBool) {
        if (!row.booleans) refuse("bool");
        return {element, row.booleans};
    }
    if (numeric_type(c10::toRealValueType(type)) == HK_DTYPES)
        caller.fail(HK_UNSUPPORTED, "reductions of ", type_name(type),
                    " are not supported; convert to float32 or bfloat16");
    if (element.parts == 2 && op != Op::SUM && op != Op::AVG && op != Op::PREMUL_SUM)
        refuse("complex numbers");
    const bool is_integer = c10::isIntegralType(type, false);
    if (!is_integer && (op == Op::BAND || op == Op::BOR || op == Op::BXOR))
        refuse("non-integral dtype " + type_name(type));
    if (op != Op::PREMUL_SUM) return {element, row.numbers};
    if (is_integer) refuse("integral dtype " + type_name(type));
    return {element, premul_sum(caller, reduce_op)};
}

const char *short_type_name(at::ScalarType type)
{
    const hk_dtype own = numeric_type(type);
    return own == HK_DTYPES ? c10::toString(type) : hk_dtype_name(own);
}

std::string type_name(at::ScalarType type)
{
    return c10::str("torch.", c10::getDtypeNames(type).first);
}

} // namespace hocket

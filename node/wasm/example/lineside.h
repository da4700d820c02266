/* The ABI between Lineside and a WebAssembly module; see docs/guides/webassembly.md. Include it in one file only. */

#ifndef LINESIDE_H
#define LINESIDE_H

#include <stddef.h>
#include <stdint.h>

#define LINESIDE_EXPORT(name) __attribute__((export_name(#name))) name

enum {
    LINESIDE_BOOL = 1,
    LINESIDE_UINT8 = 2, LINESIDE_UINT16 = 3, LINESIDE_UINT32 = 4, LINESIDE_UINT64 = 5,
    LINESIDE_INT8 = 6, LINESIDE_INT16 = 7, LINESIDE_INT32 = 8, LINESIDE_INT64 = 9,
    LINESIDE_FP16 = 10, LINESIDE_FP32 = 11, LINESIDE_FP64 = 12,
    LINESIDE_BYTES = 13, /* Each element is its length as a uint32_t, then that many bytes. */
    LINESIDE_BF16 = 14,
};

typedef struct {
    uint32_t datatype;
    uint32_t rank;
    uint32_t shape[8];
    void *data;
    uint32_t bytes;
} lineside_tensor;

typedef struct {
    uint32_t status; /* 0, or any other number for an error. */
    union {
        struct { uint32_t count; lineside_tensor outputs[]; };
        struct { const char *message; uint32_t message_bytes; };
    };
} lineside_result;

/* You write this one. The inputs have the order, types and shapes that model.toml declares. */
lineside_result *LINESIDE_EXPORT(lineside_run_v1)(const lineside_tensor *inputs, uint32_t count);

/* Returns zeroed memory. Nothing is ever freed, because each call has a fresh instance. */
void *LINESIDE_EXPORT(lineside_alloc)(uint32_t bytes) {
    const uint64_t page = 65536;
    static uint64_t next;
    uint64_t size = __builtin_wasm_memory_size(0) * page;
    if (next == 0) next = size;
    uint64_t start = next;
    next += ((uint64_t)bytes + 15) & ~15ull;
    if (next > size && __builtin_wasm_memory_grow(0, (next - size + page - 1) / page) == SIZE_MAX) __builtin_trap();
    return (void *)(uintptr_t)start;
}

/* Returns a result with room for `count` outputs, which you fill in the order of model.toml. */
static inline lineside_result *lineside_outputs(uint32_t count) {
    lineside_result *result = lineside_alloc(sizeof(lineside_result) + count * sizeof(lineside_tensor));
    result->count = count;
    return result;
}

/* Returns a result that fails the request with this message. */
static inline lineside_result *lineside_error(const char *message) {
    lineside_result *result = lineside_alloc(sizeof(lineside_result));
    result->status = 1;
    result->message = message;
    /* Volatile, or the compiler turns the loop into a call of strlen, which a freestanding module lacks. */
    while (((const volatile char *)message)[result->message_bytes]) result->message_bytes++;
    return result;
}

#endif

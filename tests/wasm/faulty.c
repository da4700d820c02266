/* Does what its input says: an action, and a number for it. */

#include "lineside.h"

enum { COUNT, LOOP, RECURSE, GROW, TRAP, LIE };

static volatile uint32_t state;

__attribute__((noinline)) static uint32_t step(uint32_t value) { return value * 1664525u + state; }
static uint32_t (*volatile indirect)(uint32_t) = step;

static void recurse(void) {
    if (state == 0) recurse();
    state++;
}

lineside_result *lineside_run_v1(const lineside_tensor *inputs, uint32_t count) {
    (void)count;
    const uint32_t *order = inputs[0].data;
    uint32_t *value = lineside_alloc(4);
    lineside_result *result = lineside_outputs(1);
    result->outputs[0] = (lineside_tensor){LINESIDE_UINT32, 1, {1}, value, 4};
    switch (order[0]) {
    case COUNT:
        /* With calls of both kinds: theirs are the instructions that are known to lose the interpreter's tail calls. */
        for (uint32_t i = 0; i < order[1]; i++) *value = indirect(step(*value + i));
        break;
    case LOOP:
        for (;;) state++;
    case RECURSE:
        recurse();
        break;
    case GROW:
        for (;;) lineside_alloc(1 << 20);
    case TRAP:
        __builtin_trap();
    case LIE:
        result->outputs[0].data = (void *)order[1];
    }
    return result;
}

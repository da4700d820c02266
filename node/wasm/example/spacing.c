/* A rule over a detector's boxes: every part must keep a gap to all others. */

#include "lineside.h"

/* In pixels of the original image. */
#ifndef GAP_MIN
#define GAP_MIN 8.0f
#endif

typedef struct { float left, top, right, bottom; } box;

static int are_close(const box *a, const box *b) {
    return a->left - b->right < GAP_MIN && b->left - a->right < GAP_MIN &&
           a->top - b->bottom < GAP_MIN && b->top - a->bottom < GAP_MIN;
}

lineside_result *lineside_run_v1(const lineside_tensor *inputs, uint32_t count) {
    (void)count;
    const box *boxes = inputs[0].data;
    uint32_t box_count = inputs[0].shape[0];
    int32_t *crowded = lineside_alloc(box_count * sizeof(int32_t));
    uint32_t crowded_count = 0;

    for (uint32_t i = 0; i < box_count; i++) {
        /* Negated, so that a NaN is an error too, and never passes as "not close". */
        if (!(boxes[i].left <= boxes[i].right && boxes[i].top <= boxes[i].bottom))
            return lineside_error("a box is not left, top, right, bottom");
        for (uint32_t j = 0; j < box_count; j++) {
            if (j != i && are_close(&boxes[i], &boxes[j])) {
                crowded[crowded_count++] = (int32_t)i;
                break;
            }
        }
    }

    uint8_t *ok = lineside_alloc(1);
    *ok = crowded_count == 0;
    lineside_result *result = lineside_outputs(2);
    result->outputs[0] = (lineside_tensor){LINESIDE_BOOL, 1, {1}, ok, 1};
    result->outputs[1] = (lineside_tensor){LINESIDE_INT32, 1, {crowded_count}, crowded, crowded_count * sizeof(int32_t)};
    return result;
}

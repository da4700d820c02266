//! Rules for the operators that compute: the layers of dense, convolutional and recurrent networks.

use super::{
    call::{Call, Shapes},
    shape::{Dim, broadcast, index, inner_axis, row_axis, sum},
};

pub(super) fn same_shape(call: &Call<'_>) -> Shapes {
    Some(vec![call.shape(0)?.to_vec()])
}

pub(super) fn elementwise(call: &Call<'_>) -> Shapes {
    // Before opset 7, an attribute aligned the shapes.
    let shapes = call.shapes().filter(|_| !call.has("axis"))?;
    Some(vec![shapes.into_iter().try_fold(Vec::new(), |all, shape| broadcast(&all, shape))?])
}

pub(super) fn reduce(call: &Call<'_>) -> Shapes {
    match call.axes(1)? {
        axes if !axes.is_empty() => reduced(call, &axes),
        _ if call.int("noop_with_empty_axes", 0) != 0 => None,
        _ => reduced(call, &Vec::from_iter(0..call.shape(0)?.len() as i64)),
    }
}

pub(super) fn arg_reduce(call: &Call<'_>) -> Shapes {
    reduced(call, &[call.int("axis", 0)])
}

fn reduced(call: &Call<'_>, axes: &[i64]) -> Shapes {
    let mut dims: Vec<_> = call.shape(0)?.iter().copied().map(Some).collect();
    for axis in axes {
        let axis = index(*axis, dims.len())?;
        dims[axis] = (call.int("keepdims", 1) == 1).then_some(Dim::Fixed(1));
    }
    Some(vec![dims.into_iter().flatten().collect()])
}

pub(super) fn top_k(call: &Call<'_>) -> Shapes {
    let mut shape = call.shape(0)?.to_vec();
    let axis = index(call.int("axis", -1), shape.len())?;
    shape[axis] = call.elements(1).and_then(|k| k.first()?.fixed()).into();
    Some(vec![shape; 2])
}

pub(super) fn softmax(call: &Call<'_>) -> Shapes {
    // Before opset 13, Softmax flattens its input from `axis` on.
    if call.opset < 13 { from_axis(call, call.int("axis", 1)) } else { along_axis(call) }
}

pub(super) fn along_axis(call: &Call<'_>) -> Shapes {
    inner_axis(call.int("axis", -1), call.shape(0)?).and_then(|_| same_shape(call))
}

pub(super) fn layer_norm(call: &Call<'_>) -> Shapes {
    let shapes = from_axis(call, call.int("axis", -1))?;
    // Scale and bias are broadcast, and may reach further than the normalised axes.
    call.shapes()?.into_iter().all(|shape| broadcast(&shapes[0], shape).is_some()).then_some(shapes)
}

pub(super) fn channel_norm(call: &Call<'_>) -> Shapes {
    // Training mode computes statistics over the batch. Before opset 14, further outputs turn that mode on.
    from_axis(call, 1).filter(|_| call.int("training_mode", 0) == 0 && call.operation.outputs.len() == 1)
}

/// The rule for an operator that mixes all axes from `axis` on.
fn from_axis(call: &Call<'_>, axis: i64) -> Shapes {
    let shape = call.shape(0)?;
    row_axis(&shape[index(axis, shape.len())?..]).is_none().then(|| vec![shape.to_vec()])
}

pub(super) fn quantize(call: &Call<'_>) -> Shapes {
    match call.shape(1)? {
        // One scale for the whole tensor.
        [] | [Dim::Fixed(1)] => same_shape(call),
        [_] => inner_axis(call.int("axis", 1), call.shape(0)?).and_then(|_| same_shape(call)),
        // A scale for each block, which suits only weights.
        _ => same_shape(call).filter(|shapes| row_axis(&shapes[0]).is_none()),
    }
}

pub(super) fn mat_mul(call: &Call<'_>) -> Shapes {
    Some(vec![matmul_shape(call.shape(0)?, call.shape(1)?)?])
}

pub(super) fn gemm(call: &Call<'_>) -> Shapes {
    let matrix = |at, transposed| match *call.shape(at)? {
        [rows, columns] if call.int(transposed, 0) == 0 => Some([rows, columns]),
        [rows, columns] => Some([columns, rows]),
        _ => None,
    };
    let product = matmul_shape(&matrix(0, "transA")?, &matrix(1, "transB")?)?;
    let bias = if call.input(2).is_some() { call.shape(2)? } else { &[] };
    // Only the bias is broadcast, so it cannot contribute the row axis.
    (row_axis(&broadcast(&product, bias)?) == row_axis(&product)).then(|| vec![product])
}

/// The shape of NumPy's `matmul`, in which a 1-D operand adds no axis to the result.
fn matmul_shape(left: &[Dim], right: &[Dim]) -> Option<Vec<Dim>> {
    let (left_stack, left) = left.split_at(left.len().saturating_sub(2));
    let (right_stack, right) = right.split_at(right.len().saturating_sub(2));
    let ((left_inner, height), (right_inner, width)) = (left.split_last()?, right.split_first()?);
    let sums_over_rows = left_inner.is_rows() || right_inner.is_rows();
    let stack = broadcast(left_stack, right_stack).filter(|_| !sums_over_rows)?;
    Some([&stack, height, width].concat())
}

pub(super) fn conv(call: &Call<'_>) -> Shapes {
    match call.shape(1) {
        Some([channels, _, kernel @ ..]) => windowed(call, *channels, kernel),
        _ => per_image(call),
    }
}

pub(super) fn conv_transpose(call: &Call<'_>) -> Shapes {
    let ([batch, _, spatial @ ..], Some([_, channels, kernel @ ..])) = (call.shape(0)?, call.shape(1)) else {
        return per_image(call);
    };
    let has_explicit_pads = matches!(call.text("auto_pad"), b"" | b"NOTSET") && !call.has("output_shape");
    let length = |axis: usize| {
        let span = |dim: &Dim, step| dim.fixed()?.checked_sub(1)?.checked_mul(call.int_at(step, axis, 1)?);
        let crop = |at| call.int_at("pads", at, 0)?.checked_neg();
        let terms = [
            span(&spatial[axis], "strides")?,
            span(kernel.get(axis)?, "dilations")?,
            1,
            call.int_at("output_padding", axis, 0)?,
            crop(axis)?,
            crop(spatial.len() + axis)?,
        ];
        sum(terms.map(Dim::Fixed)).fixed().filter(|_| has_explicit_pads)
    };
    let channels = channels.merge(Dim::Fixed(call.int("group", 1)))?;
    Some(vec![
        [*batch, channels].into_iter().chain((0..spatial.len()).map(|axis| length(axis).into())).collect(),
    ])
}

pub(super) fn pool(call: &Call<'_>) -> Shapes {
    let kernel: Vec<_> = call.ints("kernel_shape")?.iter().copied().map(Dim::Fixed).collect();
    windowed(call, *call.shape(0)?.get(1)?, &kernel)
}

pub(super) fn global_pool(call: &Call<'_>) -> Shapes {
    let (outer, spatial) = call.shape(0)?.split_at_checked(2)?;
    Some(vec![[outer, &vec![Dim::Fixed(1); spatial.len()]].concat()])
}

/// The rule for an operator that keeps only the first axis and the rank.
pub(super) fn per_image(call: &Call<'_>) -> Shapes {
    let (batch, rest) = call.shape(0)?.split_at_checked(1)?;
    Some(vec![[batch, &vec![Dim::Unknown; rest.len()]].concat()])
}

/// The rule for convolution and pooling. The output sizes matter for a later `Reshape` to `[-1, features]`, which keeps
/// rows only if the features are a whole row.
fn windowed(call: &Call<'_>, channels: Dim, kernel: &[Dim]) -> Shapes {
    let [batch, _, spatial @ ..] = call.shape(0)? else { return None };
    let windows = |axis: usize| {
        let (length, kernel) = (spatial[axis].fixed()?, kernel.get(axis)?.fixed()?);
        let stride = call.int_at("strides", axis, 1).filter(|stride| *stride > 0)?;
        let dilation = call.int_at("dilations", axis, 1)?;
        let rounds_up = call.int("ceil_mode", 0) != 0;
        let (before, after) = match call.text("auto_pad") {
            b"" | b"NOTSET" => (call.int_at("pads", axis, 0)?, call.int_at("pads", spatial.len() + axis, 0)?),
            b"VALID" if !rounds_up => (0, 0),
            b"SAME_UPPER" | b"SAME_LOWER" if !rounds_up && dilation == 1 => {
                return Some(length.checked_add(stride - 1)? / stride);
            }
            _ => return None,
        };
        let reach = kernel.checked_sub(1)?.checked_mul(dilation)?.checked_add(1)?;
        let padded = sum([length, before, after].map(Dim::Fixed)).fixed()?;
        let slack = padded.checked_sub(reach).filter(|slack| *slack >= 0)?;
        let steps = slack / stride + i64::from(rounds_up && slack % stride != 0);
        // Versions of ONNX Runtime differ on a last window that begins in the padding.
        let is_certain = !rounds_up || steps.checked_mul(stride)? < length + before;
        steps.checked_add(1).filter(|_| is_certain)
    };
    let spatial = (0..spatial.len()).map(|axis| windows(axis).into());
    Some(vec![[*batch, channels].into_iter().chain(spatial).collect()])
}

pub(super) fn resize(call: &Call<'_>) -> Shapes {
    let shape = call.shape(0)?;
    let is_nearest = matches!(call.text("mode"), b"" | b"nearest");
    let keeps_unscaled_axes = match call.text("coordinate_transformation_mode") {
        b"" | b"half_pixel" | b"pytorch_half_pixel" | b"align_corners" | b"asymmetric" => true,
        b"tf_half_pixel_for_nn" => is_nearest && call.text("nearest_mode") == b"floor",
        _ => false,
    };
    // Below four axes, `Resize` also interpolates along the first, where a neighbour's NaN propagates despite its
    // weight of 0.
    let is_per_image = (is_nearest || shape.len() >= 4) && row_axis(shape).is_none_or(|axis| axis == 0);
    let is_plain = !call.has("axes") && matches!(call.text("keep_aspect_ratio_policy"), b"" | b"stretch");
    if !(keeps_unscaled_axes && is_per_image && is_plain) {
        return None;
    }
    let resized = match call.elements(if call.inputs.len() == 2 { 1 } else { 2 }) {
        Some(scales @ [_, ..]) => {
            shape.iter().zip(scales).map(|(dim, scale)| dim.merge(*scale)).collect::<Option<_>>()?
        }
        _ => call.elements(3)?.to_vec(),
    };
    let keeps_rows = row_axis(&resized) == row_axis(shape) && resized.first() == shape.first();
    (keeps_rows && resized.len() == shape.len()).then(|| vec![resized])
}

pub(super) fn recurrent(call: &Call<'_>) -> Shapes {
    // Time comes first, so rows are independent sequences only on the second axis.
    let [time, rows @ Dim::Rows(_), _] = *call.shape(0)? else { return None };
    let has_misaligned_input = call.has_input(|at, value| match (at, value.shape.as_deref()) {
        // The sequences, their initial states, and their lengths.
        (0 | 5 | 6, Some([_, batch, _])) | (4, Some([batch])) => *batch != rows,
        (4..=6, _) => true,
        _ => value.has_rows(),
    });
    if has_misaligned_input || call.int("layout", 0) != 0 {
        return None;
    }
    let directions = Dim::Fixed(if call.text("direction") == b"bidirectional" { 2 } else { 1 });
    let hidden = call.operation.attribute("hidden_size").map(|size| size.int).into();
    let state = vec![directions, rows, hidden];
    Some(vec![vec![time, directions, rows, hidden], state.clone(), state])
}

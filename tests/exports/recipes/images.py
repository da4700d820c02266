"""Image classifiers, detectors and encoders of transformers and timm."""

import timm
import torch
import transformers

from .common import labelled, optimum, photo, photos, published, ranked, recipe, saved, small_photos
from .detection import (
    as_boxes,
    calibrate_batch_norm,
    calibrate_scores,
    calibration_batch,
    candidates,
    randomize_zero_weights,
    stable_cases,
)

DEFECTS = ["scratch", "dent", "stain", "crack"]
TINY_TRANSFORMER = {"hidden_size": 16, "num_hidden_layers": 1, "num_attention_heads": 2}
# The default of the object detection pipeline.
THRESHOLD = 0.5


def classifier(source, folder, images):
    optimum(source, folder, "image-classification")
    pipeline = transformers.pipeline("image-classification", source, use_fast=False)
    names = pipeline.model.config.id2label
    # ImageNet has names that occur twice, so the pipeline is made to return indexes.
    pipeline.model.config.id2label = {index: index for index in names}
    cases = []
    for image in images:
        scores = {item["label"]: item["score"] for item in pipeline(image, top_k=len(names))}
        cases.append({"image": image, "expected": {"labels": ranked(scores, names)}})
    return cases


@recipe("image classes")
def timm_resnet18(folder):
    name = "timm/resnet18.a1_in1k"
    optimum(name, folder, "image-classification", library_name="timm")
    model = timm.create_model(f"hf-hub:{name}", pretrained=True).eval()
    transform = timm.data.create_transform(**timm.data.resolve_model_data_config(model))
    scores = lambda image: model(transform(image.convert("RGB"))[None])[0].softmax(0).tolist()
    return [{"image": image, "expected": {"labels": ranked(scores(image))}} for image in photos()]


@recipe("image classes")
def resnet50(folder):
    return classifier(published("microsoft/resnet-50"), folder, photos())


@recipe("image classes")
def vit_multi_label(folder):
    torch.manual_seed(1)
    options = {"intermediate_size": 32, "initializer_range": 0.2, "problem_type": "multi_label_classification"}
    model = transformers.ViTForImageClassification(transformers.ViTConfig(**TINY_TRANSFORMER, **labelled(DEFECTS), **options))
    return classifier(saved(model, transformers.ViTImageProcessor()), folder, photos())


def tiny_resnet(**options):
    return transformers.ResNetConfig(embedding_size=4, hidden_sizes=[4, 8], depths=[1, 1], layer_type="basic", **options)


@recipe("image classes", committed=True)
def image_labels(folder):
    torch.manual_seed(1)
    model = transformers.ResNetForImageClassification(tiny_resnet(**labelled(DEFECTS)))
    run = lambda: model(calibration_batch(32) * 2 - 1)
    calibrate_batch_norm(model, run)
    calibrate_scores([model.classifier[1]], run, 0.5, 0.5)
    return classifier(saved(model, transformers.ConvNextImageProcessor(size={"shortest_edge": 32})), folder, small_photos())


def detector(source, folder):
    """Exports, and returns the function that detects."""
    optimum(source, folder, "object-detection")
    model = transformers.AutoModelForObjectDetection.from_pretrained(source)
    processor = transformers.AutoImageProcessor.from_pretrained(source, use_fast=False)

    @torch.no_grad()
    def detect(image, threshold):
        outputs = model(**processor(image, return_tensors="pt"))
        [found] = processor.post_process_object_detection(outputs, threshold, [image.size[::-1]])
        return as_boxes(found["boxes"], found["scores"], found["labels"], model.config.id2label)

    return detect


@recipe("detection")
def detr_resnet50(folder):
    detect = detector(published("facebook/detr-resnet-50"), folder)
    # The second is so wide that the limit of the long side decides its size.
    images = [photo("coffee", 601, 403), photo("chelsea", 517, 259)]
    return [{"image": image, "expected": {"boxes": detect(image, THRESHOLD)}} for image in images]


@recipe("detection")
def rt_detr(folder):
    torch.manual_seed(1)
    backbone = transformers.RTDetrResNetConfig(
        embedding_size=16, hidden_sizes=[16, 32, 48, 64], depths=[1] * 4, layer_type="basic", out_indices=[2, 3, 4]
    )
    encoder = {"encoder_in_channels": [32, 48, 64], "encoder_hidden_dim": 32, "encoder_ffn_dim": 64}
    decoder = {"d_model": 32, "decoder_in_channels": [32] * 3, "decoder_ffn_dim": 64, "decoder_layers": 2, "num_queries": 100}
    config = transformers.RTDetrConfig(
        backbone_config=backbone, freeze_backbone_batch_norms=False, **encoder, **decoder, **labelled(DEFECTS)
    )
    model = transformers.RTDetrForObjectDetection(config)
    run = lambda: model(calibration_batch(256))
    randomize_zero_weights(model, 0.5)
    calibrate_batch_norm(model, run)
    calibrate_scores([model.class_embed[-1]], run, THRESHOLD, 0.015)
    processor = transformers.RTDetrImageProcessor(size={"height": 256, "width": 256})
    return stable_cases(detector(saved(model, processor), folder), THRESHOLD, candidates())


@recipe("detection", committed=True)
def detr(folder):
    torch.manual_seed(1)
    backbone = {"use_timm_backbone": False, "use_pretrained_backbone": False, "backbone": None, "backbone_config": tiny_resnet()}
    encoder = {"encoder_layers": 1, "encoder_attention_heads": 2, "encoder_ffn_dim": 16}
    decoder = {"decoder_layers": 1, "decoder_attention_heads": 2, "decoder_ffn_dim": 16}
    config = transformers.DetrConfig(
        d_model=16, num_queries=8, init_std=0.3, **backbone, **encoder, **decoder, **labelled(DEFECTS)
    )
    model = transformers.DetrForObjectDetection(config).eval()
    torch.nn.init.normal_(model.model.query_position_embeddings.weight, std=2)
    run = lambda: model((calibration_batch(48) - 0.45) / 0.225)
    calibrate_scores([model.bbox_predictor.layers[-1]], run, 0.4, 0.5)
    calibrate_scores([model.class_labels_classifier], run, 0.5, 0.5)
    processor = transformers.DetrImageProcessor(size={"shortest_edge": 48, "longest_edge": 72})
    return stable_cases(detector(saved(model, processor), folder), THRESHOLD, candidates(0.17), count=2)


@torch.no_grad()
def image_encoder(source, folder, images):
    optimum(source, folder, "feature-extraction")
    model = transformers.AutoModel.from_pretrained(source)
    processor = transformers.AutoImageProcessor.from_pretrained(source, use_fast=False)
    vector = lambda image: model(**processor(image, return_tensors="pt")).pooler_output[0].tolist()
    return [{"image": image, "expected": {"embedding": vector(image)}} for image in images]


@recipe("image embeddings")
def dinov2_small(folder):
    return image_encoder(published("facebook/dinov2-small"), folder, photos())


@recipe("image embeddings", committed=True)
def image_embedding(folder):
    torch.manual_seed(1)
    config = transformers.Dinov2Config(**TINY_TRANSFORMER, mlp_ratio=1, image_size=32, patch_size=8, initializer_range=0.2)
    processor = transformers.BitImageProcessor(size={"shortest_edge": 36}, crop_size={"height": 32, "width": 32})
    return image_encoder(saved(transformers.Dinov2Model(config), processor), folder, small_photos())

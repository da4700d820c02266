use lineside_wire::FaultCode;
use proptest::prelude::*;
use serde_json::json;

use super::{CLASSIFY, FIND, class, file, params, run, screw, screws, try_run};
use crate::geometry::{Tiles, crop};

#[test]
fn crops_round_outwards_and_are_clipped() {
    assert_eq!(crop([10.5, 20.25, 30.5, 40.0], 0.0, [200, 100]), Some([10, 20, 31, 40]));
    assert_eq!(crop([10.5, 20.0, 30.5, 60.0], 0.1, [200, 100]), Some([8, 16, 33, 64]));
    assert_eq!(crop([-5.0, 90.0, 5.0, 130.0], 0.5, [200, 100]), Some([0, 70, 10, 100]));
    // A margin that reaches into the image does not show the box.
    assert_eq!(crop([201.0, 0.0, 221.0, 10.0], 0.5, [200, 100]), None);
}

#[test]
fn nested_boxes_and_their_points_are_in_the_originals_pixels() {
    let inner = |[x, y]: [f64; 2]| {
        json!({"label": "screw", "index": 0, "score": 0.5, "box": [x + 1.0, y + 2.0, x + 3.5, y + 4.0],
               "polygons": [[[x + 1.0, y + 2.0]]], "keypoints": [[x + 2.0, y + 3.0, 0.75]],
               "rotated": {"center": [x + 2.0, y + 3.0], "size": [2.0, 2.0], "angle": 0.5, "corners": vec![[x, y]; 4]}})
    };
    let steps = [
        "{ name = 'parts', model = 'finder' }",
        "{ name = 'screws', model = 'finder', crop = 'parts' }",
        CLASSIFY,
    ];
    let script = json!({
        "parts": [{"boxes": [screw([100.5, 50.5, 150.0, 90.0], 0.9)]}],
        "screws": [{"boxes": [inner([0.0, 0.0])]}],
        "state": [class("good", 1.0)],
    });
    let finished = run(&steps, &[], &script);
    let mut expected = inner([100.0, 50.0]);
    expected["step"] = json!("screws");
    expected["results"] = json!({"state": class("good", 1.0)});
    assert_eq!(finished.response["boxes"][0]["results"]["screws"]["boxes"], json!([expected]));
    assert_eq!(finished.regions["state"], [[101, 52, 104, 54]]);
}

#[test]
fn a_filter_chooses_what_is_cropped() {
    let nut = json!({"label": "nut", "index": 1, "score": 0.9, "box": [0.0, 0.0, 5.0, 5.0]});
    let found = json!({"boxes": [nut, screw([1.0, 1.0, 2.0, 2.0], 0.6), screw([3.0, 3.0, 4.0, 4.0], 0.4)]});
    let steps = [
        "{ name = 'all', model = 'finder' }",
        "{ name = 'screws', filter = 'all', labels = 'screw', min_score = 0.5 }",
        CLASSIFY,
    ];
    let finished = run(&steps, &[], &json!({"all": [found], "state": [class("good", 1.0)]}));
    assert_eq!(finished.regions["state"], [[1, 1, 2, 2]]);
    assert_eq!(finished.response["boxes"].as_array().unwrap().len(), 3);
}

#[test]
fn a_region_outside_the_image_fails_the_request() {
    let steps = ["{ name = 'screws', regions = { slot = [0, 0, 201, 100] } }", CLASSIFY];
    let fault = try_run(&file(&steps, &[]), &json!({}), &params()).err().unwrap();
    assert_eq!(fault.code, FaultCode::InvalidParams);
    assert!(fault.message.starts_with("step \"screws\": the region \"slot\""), "{fault}");
}

#[test]
fn tiles_merge_a_box_that_a_seam_cuts() {
    let tiled = FIND.replace(" }", ", tiles = { size = 100 } }");
    let nut = json!({"label": "nut", "index": 1, "score": 0.7, "box": [5.0, 10.0, 30.0, 20.0]});
    let script = json!({"screws": [
        {"boxes": [screw([70.0, 10.0, 100.0, 20.0], 0.8)]},
        {"boxes": [screw([0.0, 10.0, 30.0, 21.0], 0.9), nut]},
        screws(0),
        screws(0),
    ]});
    let finished = run(&[&tiled], &["{ step = 'screws', labels = 'screw', count = 1 }"], &script);
    finished.passes();
    // As SAHI's `get_slice_bboxes` gives them, then the whole image.
    assert_eq!(
        finished.regions["screws"],
        [[0, 0, 100, 100], [80, 0, 180, 100], [100, 0, 200, 100], [0, 0, 200, 100]]
    );
    let boxes = &finished.response["boxes"];
    assert_eq!((&boxes[0]["box"], &boxes[0]["score"]), (&json!([70.0, 10.0, 110.0, 21.0]), &json!(0.9)));
    assert_eq!(boxes[1]["label"], "nut");

    let limited = tiled.replace("tiles", "max_crops = 2, tiles");
    run(&[&limited], &["{ step = 'screws', min_count = 1 }"], &script).fails_with("left out 2 of 4 tiles");
}

#[test]
fn tiles_of_a_classifier_are_listed_as_boxes() {
    let tiled = "{ name = 'state', model = 'state', tiles = { size = 100, overlap = 0 } }";
    let finished = run(&[tiled], &[], &json!({"state": [class("good", 1.0), class("bent", 1.0)]}));
    let expected = json!({"index": 1, "box": [100.0, 0.0, 200.0, 100.0], "step": "state", "results": {"state": class("bent", 1.0)}});
    assert_eq!(finished.response["boxes"][1], expected);
}

proptest! {
    #[test]
    fn a_crop_of_any_numbers_is_inside_the_image(
        corners in prop::array::uniform4(prop_oneof![-50.0..250.0_f64, prop::num::f64::ANY]), margin in 0.0..2.0_f64,
    ) {
        if let Some([left, top, right, bottom]) = crop(corners, margin, [200, 100]) {
            prop_assert!(left < right && right <= 200 && top < bottom && bottom <= 100);
        }
    }

    #[test]
    fn tiles_cover_the_image_without_gaps(width in 1..2000_u32, size in 16..700_u32, overlap in 0.0..=0.9_f64) {
        let (count, tiles) = Tiles { size: [size, 16], overlap, merge: 0.5, whole_image: None }.layout([width, 10]);
        let tiles: Vec<_> = tiles.collect();
        prop_assert_eq!((tiles.len(), tiles[0][0], tiles[count - 1][2]), (count, 0, width));
        prop_assert!(tiles.iter().all(|tile| tile[2] - tile[0] == size.min(width) && tile[3] == 10));
        prop_assert!(tiles.windows(2).all(|pair| pair[0][0] < pair[1][0] && pair[1][0] <= pair[0][2]));
    }
}

//! Callers that ask for the whole context, as editors do, share the KV cache.

use std::fs;

use futures_util::future::try_join_all;
use lineside_tests::{PATIENCE, Plan, TestCluster};

#[tokio::test]
async fn eight_callers_with_a_huge_max_tokens_generate_at_the_same_time() {
    let mut cluster = TestCluster::empty(&["talk"]).await;
    // The cache holds one context of a million tokens, and behind `~` the model never ends by itself.
    let folder = cluster.models().join("talk");
    let config = fs::read_to_string(folder.join("config.json")).unwrap();
    fs::write(folder.join("config.json"), config.replace("4096", "1048576")).unwrap();
    fs::write(folder.join("model.toml"), "[generate]\ncache_bytes_max = 134217728\nthreads = 1\n").unwrap();
    cluster.start(Plan::up("press")).await;
    cluster.formed().await;

    let client = cluster.client(&["press"]).await;
    let ask = |_| client.generate("talk").prompt("~").max_tokens(1_000_000).patience(PATIENCE).stream();
    let mut texts = try_join_all((0..8).map(ask)).await.unwrap();
    for _ in 0..20 {
        for text in &mut texts {
            assert!(text.next().await.unwrap().unwrap().token.is_some());
        }
    }
}

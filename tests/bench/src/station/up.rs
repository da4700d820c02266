//! `lineside up` with the sample pipeline, and a key that reads its records.

use std::{fs, net::SocketAddr, os::unix::fs::DirBuilderExt as _, time::SystemTime};

use anyhow::{Context as _, ensure};
use lineside_lab::{
    Http, LOOK_EVERY, command,
    trays::{CLASSIFIER, DETECTOR, PIPELINE},
};
use lineside_wire::wall_clock;
use serde_json::Value;
use tempfile::TempDir;

use super::Bench;
use crate::member::{self, Member, UP_WITHIN, now};

/// The member's name.
pub(super) const NAME: &str = "bench";

pub(super) struct Up {
    pub(super) member: Member,
    pub(super) http: SocketAddr,
    key: String,
    _home: TempDir,
}

impl Up {
    /// Starts it with `home/data` as its data directory, and waits until it serves.
    pub(super) fn start(bench: &Bench<'_>, home: TempDir, settings: &str) -> anyhow::Result<Self> {
        let path = |name| home.path().join(name).display().to_string();
        for name in [PIPELINE.name, DETECTOR.name, CLASSIFIER.name] {
            crate::engine::served::copy(
                &member::models().join(name),
                &home.path().join("models").join(name),
            )?;
        }
        let (config, models, data) = (path("lineside.toml"), path("models"), path("data"));
        fs::write(&config, settings)?;
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&data)?;
        let library = bench.library.display().to_string();
        let arguments = [
            ["up", "--no-mdns"],
            ["--name", NAME],
            ["--http", "127.0.0.1:0"],
            ["--config", &config],
            ["--models", &models],
            ["--onnxruntime", &library],
        ];
        let member = Member::start(&bench.binary, data.as_ref(), arguments.as_flattened())?;

        let mut create = command(&bench.binary);
        create.args(["keys", "create", "--name", "bench", "--method", "records", "-o", "json"]);
        let output = create.args(["--config", &config, "--data-dir", &data]).output()?;
        ensure!(output.status.success(), "no key: {}", String::from_utf8_lossy(&output.stderr));
        let created: Value = serde_json::from_slice(&output.stdout)?;
        let key = created["key"].as_str().context("`keys create` printed no key")?.to_owned();

        let up = Self { http: member.http()?, member, key, _home: home };
        bench.runtime.block_on(up.until_ready())?;
        Ok(up)
    }

    /// The response to a request with the key.
    pub(super) async fn get(&self, http: &mut Http, path: &str) -> anyhow::Result<Value> {
        let response = http.get_with(path, &[("x-api-key", &self.key)]).await?;
        ensure!(response.status == 200, "{path}: {} {}", response.status, response.text());
        Ok(serde_json::from_slice(&response.body)?)
    }

    /// Waits until there are `count` records since a time. A member that drops some would only seem fast.
    pub(super) async fn until_recorded(&self, since_ms: u64, count: u64) -> anyhow::Result<()> {
        let (mut http, end) = (Http::new(self.http), now() + UP_WITHIN);
        loop {
            let path = format!("/v1/records/series?from={since_ms}&to={}&step=900000", now_ms() + 1);
            let series = self.get(&mut http, &path).await?;
            let buckets = series["buckets"].as_array().into_iter().flatten();
            let recorded: u64 =
                buckets.flat_map(|bucket| [&bucket["ok"], &bucket["nok"]]).filter_map(Value::as_u64).sum();
            if recorded == count {
                break;
            }
            ensure!(now() < end, "{recorded} of {count} results were recorded");
            tokio::time::sleep(LOOK_EVERY).await;
        }
        let dropped = self.get(&mut http, "/v1/records?verdict=nok&image=false&limit=1").await?;
        ensure!(
            dropped["records"][0].is_null(),
            "images were dropped: {}",
            dropped["records"][0]["no_image"]
        );
        Ok(())
    }

    async fn until_ready(&self) -> anyhow::Result<()> {
        let (mut http, end) = (Http::new(self.http), now() + UP_WITHIN);
        while http.get(&format!("/v2/models/{}/ready", PIPELINE.name)).await?.status != 200 {
            ensure!(now() < end, "{} is not ready after {UP_WITHIN:?}", PIPELINE.name);
            tokio::time::sleep(LOOK_EVERY).await;
        }
        // A new key takes a moment to reach the gateway.
        while let Err(error) = self.get(&mut http, "/v1/records?limit=1").await {
            ensure!(now() < end, error);
            tokio::time::sleep(LOOK_EVERY).await;
        }
        Ok(())
    }
}

pub(super) fn now_ms() -> u64 {
    wall_clock().duration_since(SystemTime::UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
}

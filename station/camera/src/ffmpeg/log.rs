//! Reads ffmpeg's log: what its `showinfo` filter says of each frame, and what went wrong before it. Pure state.

use crate::video::FrameInfo;

/// Errors about metadata, which many healthy cameras cause with each frame.
const HARMLESS: [&str; 2] = ["SEI", "APP fields"];

/// Frames that a lost packet spoils. The parser holds one back, which is decoded after the warning.
const FRAMES_PER_LOSS: u8 = 2;

#[derive(Debug, Default)]
pub(crate) struct Log {
    /// Seconds per unit of a timestamp.
    time_base: f64,
    /// The last frame's number and size.
    last: Option<(u64, String)>,
    /// With the number of frames that get it.
    fault: Option<(String, u8)>,
}

#[derive(Debug, PartialEq)]
pub(crate) enum Line<'a> {
    /// It precedes its image.
    Frame(FrameInfo),
    /// It may explain why ffmpeg ends.
    Error(&'a str),
    /// Why this ffmpeg must be replaced.
    Fatal(String),
    Other,
}

impl Log {
    /// `redact` removes secrets from what is kept.
    pub(crate) fn read<'a>(&mut self, line: &'a str, redact: impl Fn(&str) -> String) -> Line<'a> {
        let text = without_context(line);
        let Some((level, text)) = text.strip_prefix('[').and_then(|text| text.split_once("] ")) else {
            // From the loader, or a script in ffmpeg's place.
            return if text.starts_with('[') { Line::Other } else { Line::Error(text) };
        };
        if line.starts_with("[Parsed_showinfo_0 @") {
            return self.read_showinfo(text);
        }
        match level {
            "error" | "fatal" | "panic" => {
                // The decoder also complains of the frames before the first key frame, which it does not pass on.
                let has_started = self.last.is_some();
                let is_muxer = line.contains("image2pipe @");
                if has_started && !is_muxer && !HARMLESS.iter().any(|word| text.contains(word)) {
                    self.spoil(format!("the decoder reports \"{}\"", redact(text)), 1);
                }
                return Line::Error(text);
            }
            "warning" if text.starts_with("RTP: missed") => {
                self.spoil("packets were lost".to_owned(), FRAMES_PER_LOSS);
            }
            "warning" if text.contains("corrupt decoded frame") || text.contains("corrupt input packet") => {
                self.spoil("a frame is corrupt".to_owned(), 1);
            }
            "info" if is_overruled(text) => {
                let remedy = "set camera_size, camera_format and camera_rate to a mode that it has";
                return Line::Fatal(format!("{}; {remedy}", redact(text)));
            }
            _ => {}
        }
        Line::Other
    }

    /// What the next frame will get.
    pub(crate) fn pending_fault(&self) -> Option<&str> {
        self.fault.as_ref().map(|(cause, _)| cause.as_str())
    }

    fn spoil(&mut self, cause: String, frames: u8) {
        let (_, left) = self.fault.get_or_insert((cause, 0));
        *left = frames.max(*left);
    }

    fn read_showinfo(&mut self, text: &str) -> Line<'static> {
        if text.starts_with("config in ") {
            self.time_base = value(text, "time_base:").and_then(fraction).unwrap_or_default();
        }
        if !text.starts_with("n:") {
            return Line::Other;
        }
        let read = || {
            let number: u64 = value(text, "n:")?.parse().ok()?;
            // Not `pts_time`, which has six digits.
            let timestamp = value(text, " pts:")?.parse::<i64>().ok()? as f64 * self.time_base;
            Some((number, timestamp, value(text, " s:")?, value(text, " iskey:")? == "1"))
        };
        let Some((number, timestamp, size, is_key)) = read().filter(|_| self.time_base > 0.0) else {
            return Line::Fatal("ffmpeg reports no timestamp for a frame".to_owned());
        };
        match self.last.replace((number, size.to_owned())) {
            // ffmpeg would scale it back. With `-autoscale 0`, its BMP encoder crops it instead.
            Some((_, before)) if before != size => {
                return Line::Fatal(format!(
                    "its size changed from {before} to {size}, so it is opened again"
                ));
            }
            // Each later image would get another one's timestamp. A new filter counts from 0.
            Some((before, _)) if number != 0 && number != before.wrapping_add(1) => {
                return Line::Fatal("ffmpeg's log skips a frame".to_owned());
            }
            Some(_) | None => {}
        }
        let fault = self.fault.take().map(|(cause, frames)| {
            self.fault = (frames > 1).then(|| (cause.clone(), frames - 1));
            cause
        });
        Line::Frame(FrameInfo { timestamp, is_key, fault })
    }
}

/// Whether a video device's driver has replaced the size or the rate that was set.
fn is_overruled(text: &str) -> bool {
    let Some((_, change)) = text.split_once("driver changed the ") else { return false };
    let ratio = || Some(fraction(value(change, " from ")?)? / fraction(value(change, " to ")?)?);
    // 29.97 frames a second stand for 30.
    ratio().is_none_or(|ratio| (ratio - 1.0).abs() > 0.02)
}

/// Removes prefixes like `[tcp @ 0x5612]`, whose address would make one problem look new at each restart.
pub(crate) fn without_context(mut line: &str) -> &str {
    while let Some((_, rest)) =
        line.split_once("] ").filter(|(head, _)| head.starts_with('[') && head.contains(" @ 0x"))
    {
        line = rest;
    }
    line
}

/// The word after `key`.
fn value<'a>(text: &'a str, key: &str) -> Option<&'a str> {
    text.split_once(key)?.1.split([' ', ',']).find(|word| !word.is_empty())
}

fn fraction(text: &str) -> Option<f64> {
    let (above, below) = text.split_once('/')?;
    let [above, below] = [above, below].map(|number| number.parse::<u32>().ok().filter(|number| *number > 0));
    Some(f64::from(above?) / f64::from(below?))
}

/// Reads a log, for the fuzzer.
///
/// # Panics
/// A timestamp is not finite.
pub fn fuzz_log(bytes: &[u8]) {
    let mut log = Log::default();
    for line in String::from_utf8_lossy(bytes).lines() {
        if let Line::Frame(info) = log.read(line, str::to_owned) {
            assert!(info.timestamp.is_finite());
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

    use super::*;

    /// From ffmpeg 5.1.
    const LOG: &str = include_str!("../../../../tests/fuzz/seeds/camera/ffmpeg.log");

    fn frame(number: u32, size: &str) -> String {
        format!(
            "[Parsed_showinfo_0 @ 0x55] [info] n:{number:4} pts:{:7} s:{size} i:P iskey:1",
            9_000_000_001_u64
        )
    }

    fn started() -> Log {
        let mut log = Log::default();
        log.read(
            "[Parsed_showinfo_0 @ 0x55] [info] config in time_base: 1/90000, frame_rate: 25/1",
            str::to_owned,
        );
        assert!(matches!(log.read(&frame(0, "64x64"), str::to_owned), Line::Frame(_)));
        log
    }

    #[test]
    fn frames_get_the_faults_that_precede_them() {
        let mut log = Log::default();
        let frames = LOG.lines().filter_map(|line| match log.read(line, str::to_owned) {
            Line::Frame(FrameInfo { timestamp, is_key, fault }) => {
                Some(format!("{timestamp:.1} {is_key} {}", fault.unwrap_or_default()))
            }
            Line::Error(_) | Line::Fatal(_) | Line::Other => None,
        });
        let expected = [
            "1.4 true ",
            "1.6 false ",
            "2.0 false packets were lost",
            "2.6 false packets were lost",
            "2.8 false ",
            "3.0 false the decoder reports \"corrupted macroblock 3 1 (total_coeff=-1)\"",
        ];
        assert_eq!(Vec::from_iter(frames), expected);
    }

    #[test]
    fn errors_about_metadata_or_the_output_spoil_no_frame() {
        let mut log = started();
        log.read("[h264 @ 0x55] [error] SEI type 5 size 732 truncated at 48", str::to_owned);
        log.read("[mjpeg @ 0x55] [error] unable to decode APP fields: Invalid data", str::to_owned);
        log.read(
            "[image2pipe @ 0x55] [error] Application provided invalid, non monotonically",
            str::to_owned,
        );
        let Line::Frame(info) = log.read(&frame(1, "64x64"), str::to_owned) else { panic!() };
        assert_eq!((info.fault, format!("{:.5}", info.timestamp).as_str()), (None, "100000.00001"));
    }

    #[test]
    fn new_size_a_missing_line_and_another_mode_than_was_set_are_fatal() {
        let device = "[video4linux2,v4l2 @ 0x55] [info] The";
        for (line, is_fatal) in [
            (frame(0, "128x128"), true),
            (frame(2, "64x64"), true),
            (frame(0, "64x64"), false),
            (format!("{device} V4L2 driver changed the video from 4000x3000 to 1920x1080"), true),
            (format!("{device} driver changed the time per frame from 1/60 to 1/30"), true),
            (format!("{device} driver changed the time per frame from 1/30 to 1001/30000"), false),
        ] {
            assert_eq!(matches!(started().read(&line, str::to_owned), Line::Fatal(_)), is_fatal, "{line}");
        }
    }

    #[test]
    fn damaged_log_never_panics() {
        for seed in lineside_testing::seeds(1000) {
            let (random, mut log) = (&mut StdRng::seed_from_u64(seed), LOG.as_bytes().to_vec());
            for _ in 0..40 {
                let at = random.random_range(0..log.len());
                log[at] = [b'0', b' ', b'\n', random.random()][random.random_range(0..4)];
            }
            fuzz_log(&log);
        }
    }
}

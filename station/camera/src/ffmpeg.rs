//! The ffmpeg command lines for RTSP streams and video devices.

pub(crate) mod log;

use std::fs::File;

use lineside_http::Url;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use crate::{
    CameraConfig,
    error::CameraError,
    program::Program,
    redact,
    secret::{Login, set_login},
};

/// Each decoder thread holds back one frame. The log is as [`log`] reads it.
const DECODER: &str =
    "-hide_banner -nostdin -nostats -loglevel repeat+level+info -flags low_delay -threads 1";

/// Each frame once, as BMP, which is lossless and costs almost nothing to write and to read.
const OUTPUT: &str = "-map 0:v:0 -vf showinfo=checksum=0 -fps_mode passthrough -threads 1 -c:v bmp -pix_fmt bgr24 \
                      -flush_packets 1 -f image2pipe pipe:1";

/// What an RTSP server can make ffmpeg open. Files are not among them.
const RTSP_PROTOCOLS: &str = "rtsp,rtsps,rtp,tcp,tls";

pub(crate) fn device(path: &str, config: &CameraConfig) -> Result<Program, CameraError> {
    File::open(path).map_err(|error| {
        CameraError::down(format!(
            "cannot open {path}: {error}; check the cable and the group video. The systemd service sees devices only \
             with the drop-in station.conf"
        ))
    })?;
    Ok(device_program(path, config))
}

fn device_program(path: &str, config: &CameraConfig) -> Program {
    let rate = config.rate.map(|rate| rate.to_string());
    let mode = [("-video_size", &config.size), ("-input_format", &config.format), ("-framerate", &rate)];
    let mode = mode.into_iter().filter_map(|(option, value)| Some([option, value.as_deref()?])).flatten();
    let input = mode.chain(["-protocol_whitelist", "file", "-f", "v4l2", "-i", path]);
    program(&Vec::from_iter(input), String::new(), Vec::new())
}

pub(crate) fn rtsp(mut url: Url, config: &CameraConfig) -> Result<Program, CameraError> {
    let mut secrets = Vec::from_iter(url.query().map(str::to_owned));
    if let Some(Login { user, password }) = Login::take(&mut url, config)? {
        let encode = |text| utf8_percent_encode(text, NON_ALPHANUMERIC).to_string();
        set_login(&mut url, &encode(&user), Some(&encode(&password)));
        secrets.extend([encode(&password), password.clone()]);
    }
    // It ends an ffmpeg whose member was killed while the camera is silent. Otherwise the member's timeout comes first.
    let timeout = (config.timeout * 2).as_micros().min(i32::MAX as u128).to_string();
    let options = [
        ("rtsp_transport", "tcp"),
        ("timeout", &timeout),
        ("probesize", "32"),
        ("analyzeduration", "0"),
        // Beside an audio stream, ffmpeg moves the timestamps with each of the camera's RTCP reports.
        ("allowed_media_types", "video"),
        // Only with this queue does ffmpeg report a gap in the RTP sequence numbers. It delays nothing else.
        ("reorder_queue_size", "2"),
    ];
    if redact(url.as_str()) == url.as_str() {
        let options = options.map(|(key, value)| [format!("-{key}"), value.to_owned()]);
        let mut input = Vec::from_iter(options.iter().flatten().map(String::as_str));
        input.extend(["-protocol_whitelist", RTSP_PROTOCOLS, "-f", "rtsp", "-i", url.as_str()]);
        return Ok(program(&input, String::new(), secrets));
    }
    // Every user of the machine can read arguments, so this URL goes into a playlist on the standard input.
    let options = options.map(|(key, value)| format!("option {key} {value}\n")).concat();
    let playlist = format!("ffconcat version 1.0\nfile '{}'\n{options}", url.as_str().replace('\'', r"'\''"));
    let input = format!(
        "-probesize 32 -analyzeduration 0 -protocol_whitelist pipe,{RTSP_PROTOCOLS} -f concat -safe 0 -i pipe:0"
    );
    Ok(program(&Vec::from_iter(input.split(' ')), playlist, secrets))
}

fn program(input: &[&str], stdin: String, secrets: Vec<String>) -> Program {
    let arguments = DECODER.split(' ').chain(input.iter().copied()).chain(OUTPUT.split(' '));
    let arguments = arguments.map(str::to_owned).collect();
    Program { name: "ffmpeg".to_owned(), arguments, stdin, secrets, is_ffmpeg: true }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(url: &str) -> Program {
        rtsp(url.parse().unwrap(), &CameraConfig::default()).unwrap()
    }

    #[test]
    fn url_is_one_argument() {
        assert!(
            line("rtsp://cam/a;b$(c)").arguments.windows(2).any(|pair| pair == ["-i", "rtsp://cam/a;b$(c)"])
        );
    }

    #[test]
    fn mode_of_a_device_precedes_its_path() {
        let (size, format) = (Some("1920x1080".to_owned()), Some("mjpeg".to_owned()));
        let config = CameraConfig { size, format, rate: Some(30), ..CameraConfig::default() };
        let input = "-video_size 1920x1080 -input_format mjpeg -framerate 30 -protocol_whitelist file -f v4l2 -i /dev/video0";
        assert!(device_program("/dev/video0", &config).arguments.join(" ").contains(input));
    }

    #[test]
    fn missing_device_names_the_drop_in() {
        let error = device("/dev/video9999", &CameraConfig::default()).err().unwrap();
        assert!(error.to_string().contains("station.conf"), "{error}");
    }

    #[test]
    fn url_with_a_secret_is_no_argument() {
        for (url, quoted) in [
            ("rtsp://a:hunter2%40@cam/it's", r"file 'rtsp://a:hunter2%40@cam/it'\''s'"),
            ("rtsp://cam/1?pwd=hunter2", "file 'rtsp://cam/1?pwd=hunter2'"),
        ] {
            let program = line(url);
            assert!(!program.arguments.concat().contains("hunter2"));
            assert_eq!(program.stdin.lines().nth(1), Some(quoted));
        }
    }
}

//! What a station reads from the network and from pipes.

use std::time::Instant;

use lineside_station_camera::Splitter;

/// The requests of a Modbus TCP client.
pub fn modbus(bytes: &[u8]) {
    lineside_station::fuzz_requests(bytes);
}

/// A PLC's responses, as EtherNet/IP and as S7.
pub fn plc(bytes: &[u8]) {
    lineside_station::fuzz_ethernet_ip(bytes);
    lineside_station::fuzz_s7(bytes);
}

/// A camera's stream of images, or ffmpeg's log. The first byte chooses the size of the chunks in which the rest arrives.
pub fn camera(bytes: &[u8]) {
    lineside_station_camera::fuzz_log(bytes);
    let Some((&size, stream)) = bytes.split_first() else { return };
    #[allow(clippy::disallowed_methods, reason = "the splitter only hands the time back")]
    let now = Instant::now();
    for mut splitter in [Splitter::images(), Splitter::multipart()] {
        let chunks = stream.chunks(1 + usize::from(size));
        let mut rest = stream;
        for frame in chunks.map_while(|chunk| splitter.push(chunk, now).ok()).flatten() {
            let start = rest.windows(frame.bytes.len()).position(|window| frame.bytes == window);
            rest = &rest[start.expect("images are parts of the stream, in order") + frame.bytes.len()..];
        }
    }
}

//! Finds a GigE Vision camera, and asks whether it is there, without its control. Aravis takes that with each opening.

use std::{
    io,
    net::{Ipv4Addr, UdpSocket},
    time::Duration,
};

use crate::{
    Failure,
    aravis::{Aravis, Device},
};

const GVCP_PORT: u16 = 3956;

/// GVCP's `READMEM` of the 16 bytes at 0xE8, the user-defined name, which any program may send. A read of the control
/// register could be taken for the owner's heartbeat.
const READ_NAME: [u8; 16] = [0x42, 1, 0, 0x84, 0, 8, 0, 1, 0, 0, 0, 0xE8, 0, 0, 0, 16];

/// The bytes of the response before the name: the header and the address.
const HEAD_BYTES: usize = 12;

const ATTEMPTS: u32 = 4;
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(200);

/// The address of the one camera that `id` names.
pub(crate) fn find(id: &str) -> Result<Ipv4Addr, Failure> {
    // Also for an address, since a takeover needs the library.
    let aravis = Aravis::load()?;
    if let Ok(address) = id.parse() {
        return Ok(address);
    }
    let found = aravis.discover();
    let mut meant = Vec::from_iter(found.iter().filter(|Device { id: own, vendor, serial, .. }| {
        own == id || serial == id || format!("{vendor}-{serial}") == id
    }));
    if meant.is_empty() {
        let is_named = |address: Ipv4Addr| read_name(address).is_ok_and(|name| name == id.as_bytes());
        meant.extend(found.iter().filter(|device| device.address.parse::<Ipv4Addr>().is_ok_and(is_named)));
    }
    match meant[..] {
        [device] => device.address.parse().map_err(|_| {
            Failure::Device(
                "it is a USB camera, which only one machine can reach; remove standby, or use a GigE \
                 Vision camera"
                    .to_owned(),
            )
        }),
        _ => Err(Failure::NotOpened(format!(
            "({} cameras have this id, serial number or name); check its cable, its power and its \
             subnet. A station with a standby cannot use a USB camera. `lineside cameras` lists the cameras that \
             this machine finds",
            meant.len()
        ))),
    }
}

/// Its user-defined name, which is empty if it has none or does not tell it.
pub(crate) fn read_name(address: Ipv4Addr) -> io::Result<Vec<u8>> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
    socket.connect((address, GVCP_PORT))?;
    socket.set_read_timeout(Some(ATTEMPT_TIMEOUT))?;
    let mut response = [0; HEAD_BYTES + 16];
    for _ in 0..ATTEMPTS {
        socket.send(&READ_NAME)?;
        if socket.recv(&mut response).is_ok() {
            return Ok(response[HEAD_BYTES..].iter().copied().take_while(|byte| *byte != 0).collect());
        }
    }
    Err(io::ErrorKind::TimedOut.into())
}

//! A PLC as the Modbus TCP server of a station and its standby, on loopback.

use std::{
    future::{Ready, ready},
    io,
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use parking_lot::{Mutex, MutexGuard};
use tokio::{
    net::{TcpListener, TcpStream},
    task::JoinSet,
    time::{Instant, sleep, timeout},
};
use tokio_modbus::{
    ExceptionCode, Request, Response,
    server::{Service, tcp::Server},
};

use super::{READY_TIMEOUT, Reading, redundant_program::Program};

/// The pause between two scans of the program.
const SCAN: Duration = Duration::from_millis(10);

/// A running PLC. It stops when it is dropped.
pub struct RedundantPlc {
    address: SocketAddr,
    memory: Memory,
    tasks: JoinSet<()>,
}

#[derive(Clone)]
struct Memory(Arc<Mutex<Program>>);

impl RedundantPlc {
    /// Serves its registers on a free port. Its program does not run yet.
    ///
    /// # Errors
    /// There is no free port.
    pub async fn start() -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let address = listener.local_addr()?;
        let memory = Memory(Arc::new(Mutex::new(Program::new())));
        let (served, mut tasks) = (memory.clone(), JoinSet::new());
        let accept = move |stream: TcpStream, _: SocketAddr| {
            ready(io::Result::Ok(stream.set_nodelay(true).ok().map(|()| (served.clone(), stream))))
        };
        // A killed member breaks its connection. Any other failure shows as parts without a result.
        tasks.spawn(async move { drop(Server::new(listener).serve(&accept, drop::<io::Error>).await) });
        Ok(Self { address, memory, tasks })
    }

    /// Returns the address to which the members connect.
    #[must_use]
    pub const fn address(&self) -> SocketAddr {
        self.address
    }

    /// Starts the program once both members can inspect, so that it selects the first one.
    ///
    /// # Errors
    /// The members are not both able to inspect in time.
    pub async fn run(&mut self) -> io::Result<()> {
        timeout(READY_TIMEOUT, self.until(|program| program.are_both_able().then_some(()))).await?;
        let memory = self.memory.clone();
        self.tasks.spawn(async move {
            loop {
                memory.lock().scan(Instant::now());
                sleep(SCAN).await;
            }
        });
        Ok(())
    }

    /// Runs one inspection, after [`Self::run`]. Returns the register block, 0 or 1, and its result; `None` rejects the
    /// part.
    pub async fn inspect(&mut self, part: u16) -> Option<(usize, Reading)> {
        self.memory.lock().request(part, Instant::now());
        self.until(Program::take_done).await
    }

    /// Counts the switchovers from one member to the other.
    #[must_use]
    pub fn switches(&self) -> u64 {
        self.memory.lock().switches
    }

    async fn until<T>(&self, state: impl Fn(&mut Program) -> Option<T>) -> T {
        loop {
            let found = state(&mut self.memory.lock());
            match found {
                Some(found) => return found,
                None => sleep(SCAN).await,
            }
        }
    }
}

impl Memory {
    fn lock(&self) -> MutexGuard<'_, Program> {
        self.0.lock()
    }

    fn respond(&self, request: Request<'_>) -> Result<Response, ExceptionCode> {
        let range = |first: u16, count: usize| usize::from(first)..usize::from(first) + count;
        let mut program = self.lock();
        match request {
            Request::ReadHoldingRegisters(first, count) => {
                let words = program.words.get(range(first, count.into()));
                Ok(Response::ReadHoldingRegisters(words.ok_or(ExceptionCode::IllegalDataAddress)?.to_vec()))
            }
            Request::WriteMultipleRegisters(first, values) => {
                let words = program.words.get_mut(range(first, values.len()));
                words.ok_or(ExceptionCode::IllegalDataAddress)?.copy_from_slice(&values);
                Ok(Response::WriteMultipleRegisters(first, values.len() as u16))
            }
            _ => Err(ExceptionCode::IllegalFunction),
        }
    }
}

impl Service for Memory {
    type Request = Request<'static>;
    type Response = Response;
    type Exception = ExceptionCode;
    type Future = Ready<Result<Response, ExceptionCode>>;

    fn call(&self, request: Self::Request) -> Self::Future {
        ready(self.respond(request))
    }
}

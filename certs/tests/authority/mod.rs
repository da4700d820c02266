//! Tests of the CA's operations, and of the requests that it rejects.

mod clients;
mod disk;
mod expired;
mod hosts;
mod join;
mod key_limits;
mod keys;
mod rotation;
mod test_ca;
mod trust;

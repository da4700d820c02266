//! What the authority does for whom, and what it never does.

mod disk;
mod expired;
mod hosts;
mod join;
mod keys;
mod rotation;
mod test_ca;
mod trust;

//! The programs that the user docs of 0.7.0 show still compile. If one does not, fix the library and leave it unchanged.

#![allow(dead_code, reason = "compiling is the test")]

/// Copies of `client/examples`.
mod examples {
    mod deadline_and_cancel;
    mod infer;
    mod join;
    mod many_in_flight;
    mod members_and_models;
    mod notify;
    mod watch_members;
}
mod pages;

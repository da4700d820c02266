//! Who may come in and who may stay, over loopback with real certificates and a real authority.

mod joining;
mod paths;
mod standing;
mod test_cluster;

//! Installing the real ONNX Runtime with the machine's own pip. The one test that needs a package index.

use lineside_node_runtime::library::{Build, Origin, SearchPaths, VERSION};

#[test]
#[ignore = "needs the network"]
fn the_library_is_downloaded_once_and_then_found() {
    let cache = tempfile::tempdir().unwrap();
    let places = SearchPaths { cache: Some(cache.path().to_owned()), ..SearchPaths::default() };
    let mut told = Vec::new();
    let first = match places.ensure(&mut |line| told.push(line.to_owned())) {
        Ok(found) => found,
        Err(error) => panic!("{error}\n  why: {}\n  fix: {}", error.why(), error.remedy()),
    };
    assert_eq!((first.origin, first.version.as_deref()), (Origin::Cache, Some(VERSION)));
    assert!(told.iter().any(|line| line.contains("downloading")), "{told:?}");
    // The real one, not a part of it: the library alone is some 30 MB.
    assert!(20_000_000 < first.path.metadata().unwrap().len());

    let second = places.ensure(&mut |line| panic!("works again: {line}")).unwrap();
    assert_eq!((&second.path, second.origin, second.version), (&first.path, first.origin, first.version));
    let installed = places.install(Build::Cpu, None, &mut |line| panic!("works again: {line}")).unwrap();
    assert_eq!(installed, first.path);
}

//! One member of a station with a standby, which takes calls.

use tokio::time::timeout;

use lineside_station::{Outcome, PairStatus, StationHandle, TriggerConfig, TriggerError};
use lineside_testing::PATIENCE;

use crate::harness::{LIMIT, PASS, TestStation};

async fn until(handle: &StationHandle, holds: impl FnMut(&PairStatus) -> bool) -> PairStatus {
    let mut pair = handle.pair().unwrap();
    let status = timeout(PATIENCE, pair.wait_for(holds)).await.unwrap().unwrap();
    PairStatus::clone(&status)
}

#[tokio::test]
async fn member_takes_calls_from_its_permission_until_it_has_handed_over() {
    let mut test = TestStation::start_with(TriggerConfig::Call {}, LIMIT, Some("weld")).await;
    let handle = test.handle.clone();
    until(&handle, |pair| pair.problem.as_deref() == Some("its models are not known yet")).await;
    handle.update_pair(|input| input.hash = 7);
    until(&handle, |pair| pair.problem.is_none()).await;
    assert_eq!(handle.trigger(None, None, None).await.unwrap_err(), TriggerError::NotActive);

    handle.update_pair(|input| input.may_be_active = true);
    let (inspection, ()) = tokio::join!(handle.trigger(None, None, None), async {
        let inference = test.inference().await;
        handle.update_pair(|input| (input.hand_over, input.may_be_active) = (true, false));
        assert_eq!(handle.trigger(None, None, None).await.unwrap_err(), TriggerError::NotActive);
        inference.respond(PASS);
    });
    assert_eq!(inspection.unwrap().result, Outcome::Ok);
    assert_eq!(until(&handle, |pair| !pair.is_active).await.cause.as_deref(), Some("it handed over"));
}

#[tokio::test]
async fn confirmation_ends_with_the_hash_that_it_was_given_for() {
    let test = TestStation::start_with(TriggerConfig::Call {}, LIMIT, Some("weld")).await;
    test.handle.update_pair(|input| (input.hash, input.is_confirmed) = (7, true));
    test.handle.update_pair(|input| assert!(input.is_confirmed));
    test.handle.update_pair(|input| input.hash = 8);
    test.handle.update_pair(|input| assert!(!input.is_confirmed));
}

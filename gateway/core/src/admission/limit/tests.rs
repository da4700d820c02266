use std::{hash::BuildHasher as _, hash::RandomState};

use governor::clock::FakeRelativeClock;
use http::HeaderMap;
use lineside_wire::{Fault, FaultCode};

use super::*;
use crate::errors::Rejection;

type Fake = Limiter<FakeRelativeClock>;

fn number(n: u32) -> NonZeroU32 {
    NonZeroU32::new(n).expect("not zero")
}

fn limiter_of(limit: Limit, rate: u32, burst: u32, clients_max: usize) -> (Fake, FakeRelativeClock) {
    let clock = FakeRelativeClock::default();
    let quota = quota(number(rate), Some(number(burst)));
    (Limiter::with_clock(limit, quota, clients_max, clock.clone()), clock)
}

fn limiter(rate: u32, burst: u32, clients_max: usize) -> (Fake, FakeRelativeClock) {
    limiter_of(Limit::Client, rate, burst, clients_max)
}

fn address(text: &str) -> IpAddr {
    text.parse().expect("an address")
}

/// Hashes unverified names, as a gateway does.
struct Names(RandomState);

impl Names {
    fn new() -> Self {
        Self(RandomState::new())
    }

    fn named(&self, name: impl std::hash::Hash, from: &str) -> ClientKey {
        ClientKey::Name { name: self.0.hash_one(name), address: machine_key(address(from)) }
    }
}

fn nameless(from: &str) -> ClientKey {
    ClientKey::Address(machine_key(address(from)))
}

#[test]
fn a_client_has_its_burst_then_its_rate_and_is_told_how_long_to_wait() {
    let (limiter, clock) = limiter(2, 3, 100);
    let press = ClientKey::Key([1; 8]);
    let left: Vec<_> = (0..3).map(|_| limiter.charge(press, 1).map(|left| left.remaining)).collect();
    assert_eq!(left, [Ok(2), Ok(1), Ok(0)]);
    assert_eq!(limiter.charge(press, 1).unwrap_err().wait, Duration::from_millis(500));
    clock.advance(Duration::from_millis(500));
    assert!(limiter.charge(press, 1).is_ok());
    assert!(limiter.charge(press, 1).is_err());
}

#[test]
fn several_at_once_are_let_through_all_or_not_at_all() {
    let (limiter, clock) = limiter(10, 10, 100);
    let press = ClientKey::Key([1; 8]);
    assert_eq!(limiter.charge(press, 7).unwrap().remaining, 3);
    assert_eq!(limiter.charge(press, 4).unwrap_err().wait, Duration::from_millis(100));
    assert_eq!(limiter.charge(press, 3).unwrap().remaining, 0, "the refusal has cost nothing");
    clock.advance(Duration::from_secs(1));
    assert_eq!(limiter.charge(press, 0).map(|left| left.remaining), Ok(10), "nothing costs nothing");
}

#[test]
fn what_is_larger_than_the_burst_is_let_through_once_and_paid_off() {
    let (limiter, clock) = limiter_of(Limit::ClientBytes, 1_000, 1_000, 100);
    let press = ClientKey::Key([1; 8]);
    let left = limiter.charge(press, 3_500).unwrap();
    assert_eq!((left.remaining, left.reset_seconds), (0, 3));
    assert_eq!(limiter.charge(press, 1).unwrap_err().wait, Duration::from_millis(2_501));
    clock.advance(Duration::from_millis(2_501));
    assert!(limiter.charge(press, 1).is_ok() && limiter.charge(press, 1).is_err());
    // An oversized charge needs a full bucket, or the debt would never be paid off.
    clock.advance(Duration::from_millis(500));
    assert!(limiter.charge(press, 3_500).is_err());
    clock.advance(Duration::from_millis(501));
    assert!(limiter.charge(press, u64::MAX).is_ok());
    assert!(DEBT_MAX < limiter.charge(press, 1).unwrap_err().wait, "no debt is forgiven");
}

#[test]
fn clients_do_not_pay_for_each_other() {
    let (limiter, _) = limiter(1, 1, 100);
    let names = Names::new();
    let press = names.named("press", "10.0.0.1");
    let weld = names.named("weld", "10.0.0.1");
    assert!(limiter.charge(press, 1).is_ok());
    assert!(limiter.charge(press, 1).is_err());
    for other in [weld, nameless("10.0.0.1"), ClientKey::Key([1; 8]), ClientKey::Key([2; 8])] {
        assert!(limiter.charge(other, 1).is_ok(), "{other:?}");
    }
}

#[test]
fn who_invents_names_gets_a_bounded_share_and_nobody_else_pays() {
    let (limiter, clock) = limiter(1, 5, 100_000);
    let names = Names::new();
    let invented = |i: u32| names.named(i.to_le_bytes(), "10.0.0.1");
    let flood = |from: u32| (from..from + 2_000).filter(|i| limiter.charge(invented(*i), 1).is_ok()).count();
    // Each name is used once. The first get their own quota, and the rest share that of the address.
    assert_eq!(flood(0), NAMES_PER_ADDRESS as usize + 5);
    assert_eq!(limiter.limiter.len(), NAMES_PER_ADDRESS as usize + 1);
    assert!(limiter.charge(nameless("10.0.0.1"), 1).is_err());
    // Earlier names, names at other machines and cluster keys are still served.
    assert!(limiter.charge(invented(0), 1).is_ok());
    assert!(limiter.charge(names.named("press", "10.0.0.2"), 1).is_ok());
    assert!(limiter.charge(ClientKey::Key([1; 8]), 1).is_ok());

    // In the long run the address gets one rate per bucket, however often it changes its names.
    let mut served = 0;
    for minute in 1..=10 {
        clock.advance(FORGET_EVERY);
        limiter.forget_idle();
        served += flood(minute * 10_000);
    }
    let rates = 10 * FORGET_EVERY.as_secs() as usize * (NAMES_PER_ADDRESS as usize + 1);
    assert!(served <= rates, "{served} were served, but {rates} is the most");
    clock.advance(FORGET_EVERY);
    limiter.forget_idle();
    assert_eq!(limiter.limiter.len(), 0);
}

#[test]
fn machines_of_one_ipv6_network_have_their_own_quotas_and_share_its_connections() {
    let [first, second, other] = ["fd00:1:2:3::1", "fd00:1:2:3:ffff::9", "fd00:1:2:4::1"];
    assert_ne!(nameless(first), nameless(second));
    assert_eq!(address_key(address(first)), address_key(address(second)));
    assert_ne!(address_key(address(first)), address_key(address(other)));
    assert_eq!(nameless("::ffff:10.0.0.1"), nameless("10.0.0.1"));
}

#[test]
fn an_ipv6_machine_cannot_multiply_itself_without_bound_within_its_network() {
    let (limiter, clock) = limiter(1, 1, 100_000);
    let network = machine_key(address("fd00:1:2:3::"));
    let own = CLIENTS_PER_NETWORK as usize;
    for has_names in [false, true] {
        let rotated = |host: u64| {
            let address = network | u128::from(host);
            if has_names { ClientKey::Name { name: host, address } } else { ClientKey::Address(address) }
        };
        // The first clients get their own quota, and the rest share that of the network.
        assert_eq!((1..2_000).filter(|host| limiter.charge(rotated(*host), 1).is_ok()).count(), own + 1);
        assert_eq!(limiter.limiter.len(), own + 1);
        assert!(limiter.charge(nameless("fd00:1:2:4::1"), 1).is_ok(), "another network");
        clock.advance(FORGET_EVERY);
        limiter.forget_idle();
    }
}

#[test]
fn a_rate_below_one_admits_a_request_per_interval() {
    let (clock, quota) = (FakeRelativeClock::default(), quota_of_setting(0.25, None).unwrap());
    let limiter = Limiter::with_clock(Limit::Model, quota, 100, clock.clone());
    assert!(limiter.charge(ClientKey::OtherModels, 1).is_ok());
    let limited = limiter.charge(ClientKey::OtherModels, 1).unwrap_err();
    assert_eq!(limited.wait, Duration::from_secs(4));
    assert!(Fault::from(limited).message.contains("allows 0.25 a second"));
    clock.advance(limited.wait);
    assert!(limiter.charge(ClientKey::OtherModels, 1).is_ok());
    assert_eq!(quota_of_setting(0.0, None), None);
}

/// Charges a request to a model in two stages: its head, and then its further texts.
fn embed(limits: &Limits<FakeRelativeClock>, texts: u32) -> Result<(), (Limit, Duration)> {
    let stages = [Cost::ONE, Cost { calls: 0, items: texts - 1, bytes: 0, model: Some("texts") }];
    stages.into_iter().try_for_each(|cost| {
        let key = |_: &str, _: &dyn Fn(ClientKey) -> bool| ClientKey::OtherModels;
        let charged =
            limits.charge(ClientKey::Key([1; 8]), None, None, cost, key, &mut Allowances::default());
        charged.map_err(|limited| (limited.limit, limited.retry_after))
    })
}

#[test]
fn more_texts_than_the_burst_need_a_full_quota_unless_the_wait_was_told_before_they_were_counted() {
    let (client, clock) = limiter(1, 10, 100);
    let limits = Limits { client: Some(Arc::new(client)), bytes: None, model: None };
    let rejected_for = |seconds: u64| Err::<(), _>((Limit::Client, Duration::from_secs(seconds)));
    assert_eq!(embed(&limits, 1), Ok(()));
    // A rejected request costs one token, which its wait includes. Retrying early does not help.
    assert_eq!([embed(&limits, 1_000), embed(&limits, 1_000)], [rejected_for(2), rejected_for(3)]);
    clock.advance(Duration::from_secs(3));
    assert_eq!(embed(&limits, 1_000), Ok(()));

    // Rejected at its head: a debt of 990, and one token.
    assert_eq!(embed(&limits, 1_000), rejected_for(991));
    clock.advance(Duration::from_secs(991));
    assert_eq!(embed(&limits, 1_000), Ok(()));
    // The waiver applied to one request, whose whole cost is paid off.
    clock.advance(Duration::from_secs(1_000));
    assert_eq!(embed(&limits, 1_000), rejected_for(10));
}

#[test]
fn texts_that_the_model_rejects_are_not_charged() {
    let limits = limits(10, 100, 1);
    assert_eq!(embed(&limits, 1), Ok(()));
    assert_eq!(embed(&limits, 5), Err((Limit::Model, Duration::from_secs(1))));
    let left = limits.get(Limit::Client).unwrap().check(Demand::first(ClientKey::Key([1; 8]), 1));
    assert_eq!(left.unwrap().remaining, 8);
}

#[test]
fn the_lowest_rate_with_the_largest_burst_and_debt_does_not_overflow() {
    let quota = quota_of_setting(0.001, Some(number(1_000_000))).unwrap();
    let limiter = Limiter::with_clock(Limit::Client, quota, 100, FakeRelativeClock::default());
    assert!(limiter.charge(ClientKey::Address(7), u64::MAX).is_ok());
    assert!(limiter.charge(ClientKey::Address(7), u64::MAX).is_err());
}

#[test]
fn a_name_beyond_those_of_its_address_is_told_what_the_address_has_left() {
    let (limiter, _) = limiter(1, 1, 100_000);
    let name = |name: u32| ClientKey::Name { name: name.into(), address: 7 };
    assert!((0..=NAMES_PER_ADDRESS).all(|number| limiter.charge(name(number), 1).is_ok()));
    assert_eq!(limiter.promise(name(99), 1, false), Duration::from_secs(1));
    assert_eq!(limiter.promise(ClientKey::Name { name: 99, address: 8 }, 1, false), Duration::ZERO);
}

#[test]
fn a_flood_of_new_clients_shares_one_bucket_and_old_ones_keep_theirs() {
    let (limiter, clock) = limiter(1, 5, store::SHARDS);
    let old = ClientKey::Key([1; 8]);
    assert!(limiter.charge(old, 1).is_ok());
    let taken = (0..2_000_u128).filter(|i| limiter.charge(ClientKey::Address(i << 8), 1).is_ok()).count();
    assert!(taken <= store::SHARDS + 5, "{taken} of the flood came through");
    assert!(limiter.limiter.len() <= store::SHARDS);
    assert!(limiter.charge(old, 1).is_ok(), "an old client paid for the flood");
    assert!(limiter.charge(ClientKey::Key([2; 8]), 5).is_ok(), "a new API key paid for the flood");

    clock.advance(Duration::from_secs(60));
    limiter.forget_idle();
    assert_eq!(limiter.limiter.len(), 0);
}

/// Limits of `client`, `client-bytes` and `model`, each with a rate and a burst.
fn limits(client: u32, bytes: u32, model: u32) -> Limits<FakeRelativeClock> {
    let of = |limit, burst| Some(Arc::new(limiter_of(limit, 1, burst, 100).0));
    Limits {
        client: of(Limit::Client, client),
        bytes: of(Limit::ClientBytes, bytes),
        model: of(Limit::Model, model),
    }
}

#[test]
fn each_limit_is_asked_in_its_turn_and_says_who_it_is() {
    let limits = limits(4, 100, 2);
    let press = ClientKey::Key([1; 8]);
    let weld = ClientKey::Key([2; 8]);
    let charge = |client, bytes, model: Option<&str>| {
        let key = |name: &str, _: &dyn Fn(ClientKey) -> bool| ClientKey::Model(name.len() as u64);
        let cost = Cost { bytes, model, ..Cost::ONE };
        let mut left = Allowances::default();
        let charged = limits.charge(client, None, None, cost, key, &mut left);
        (charged.map_err(|limited| limited.limit), left)
    };
    assert_eq!(charge(press, 60, Some("weld")).0, Ok(()));
    assert_eq!(charge(press, 60, Some("weld")).0, Err(Limit::ClientBytes));
    // One of the model's two tokens is left, because the second request was rejected before that limit.
    let (charged, left) = charge(weld, 0, Some("weld"));
    let mut headers = HeaderMap::new();
    left.write(&mut headers, true);
    assert_eq!(charged, Ok(()));
    assert_eq!(headers["ratelimit-policy"], "\"client\";q=4;w=4, \"model\";q=2;w=2");
    assert_eq!(headers["ratelimit"], "\"client\";r=3;t=1, \"model\";r=0;t=1");
    let x = ["x-ratelimit-limit", "x-ratelimit-remaining", "x-ratelimit-reset"].map(|name| &headers[name]);
    assert_eq!(x, ["2", "0", "1"]);
    assert_eq!(charge(weld, 0, Some("weld")).0, Err(Limit::Model));
    assert_eq!(charge(weld, 0, Some("echo!")).0, Ok(()), "another model");
    assert_eq!(charge(weld, 0, None).0, Ok(()));
    let (charged, left) = charge(weld, 0, None);
    let mut headers = HeaderMap::new();
    left.write(&mut headers, false);
    assert_eq!((charged, headers.len()), (Err(Limit::Client), 2));
    assert_eq!(headers["ratelimit"], "\"client\";r=0;t=1");
}

#[test]
fn bytes_are_told_as_the_draft_names_them() {
    let limits = limits(4, 100, 2);
    let mut left = Allowances::default();
    let mut headers = HeaderMap::new();
    let cost = Cost::of_bytes(30);
    limits
        .charge(ClientKey::Key([1; 8]), None, None, cost, |_, _| ClientKey::OtherModels, &mut left)
        .unwrap();
    left.write(&mut headers, false);
    assert_eq!(headers["ratelimit-policy"], "\"client-bytes\";q=100;w=100;qu=\"content-bytes\"");
}

#[test]
fn a_limit_of_its_own_takes_the_place_of_everybodys() {
    let limits = limits(1, 100, 100);
    let (own, _) = limiter(1, 3, 100);
    let charge = |own| {
        let key = |_: &str, _: &dyn Fn(ClientKey) -> bool| ClientKey::OtherModels;
        limits.charge(ClientKey::Key([1; 8]), own, None, Cost::ONE, key, &mut Allowances::default()).is_ok()
    };
    assert_eq!((0..5).filter(|_| charge(Some(&own))).count(), 3);
    assert_eq!((0..5).filter(|_| charge(None)).count(), 1);
}

#[tokio::test(start_paused = true)]
async fn limits_that_stay_the_same_keep_their_counts() {
    let config = GatewayConfig { rate_per_second: 1, burst: 2, ..GatewayConfig::default() };
    let used = |limits: &Limits| {
        let key = |_: &str, _: &dyn Fn(ClientKey) -> bool| ClientKey::OtherModels;
        let charge =
            || limits.charge(ClientKey::Key([1; 8]), None, None, Cost::ONE, key, &mut Allowances::default());
        (0..2).filter(|_| charge().is_err()).count()
    };
    let first = Limits::new(&config, None);
    assert_eq!(used(&first), 0);
    let same = Limits::new(&GatewayConfig { model_rate_per_second: 9, ..config.clone() }, Some(&first));
    assert_eq!(used(&same), 2, "what was used up stays used up");
    tokio::time::advance(Duration::from_secs(1)).await;
    assert_eq!(used(&same), 1, "a second refills one request");
    let other = Limits::new(&GatewayConfig { burst: 3, ..config }, Some(&same));
    assert_eq!(used(&other), 0);
    assert_eq!(used(&Limits::new(&GatewayConfig::default(), Some(&other))), 0, "no limit");
}

#[test]
fn whoever_comes_too_soon_is_told_which_limit_and_when_to_come_and_not_all_the_same_time() {
    let quota = quota(number(10), Some(number(25)));
    let limited = RateLimited::new(Limit::Client, quota, Duration::from_micros(1_199_001));
    let fault = Fault::from(limited.with_jitter(0.0));
    assert_eq!((fault.code, fault.retry_after_ms), (FaultCode::RateLimited, Some(1_200)));
    assert!(fault.message.contains("\"client\" allows 10 a second and 25 at once"), "{}", fault.message);
    assert_eq!(Fault::from(limited.with_jitter(1.0)).retry_after_ms, Some(1_439));
    let rejection =
        Rejection::from(RateLimited::new(Limit::Model, quota, Duration::from_secs(1)).with_jitter(0.5));
    assert_eq!((rejection.retry_after_seconds(), rejection.limit), (Some(2), Some("model")));
    for limit in [Limit::Client, Limit::ClientBytes, Limit::Model, Limit::FailedKeys] {
        let fault = Fault::from(RateLimited::new(limit, quota, Duration::ZERO));
        assert!(fault.message.contains(&format!("\"{}\"", limit.name())), "{}", fault.message);
    }
}

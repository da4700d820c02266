use std::time::SystemTime;

use http::{HeaderName, HeaderValue};
use lineside_certs::WholeApiKey;
use lineside_wire::wall_clock;

use super::*;
use crate::{
    config::{GatewayConfig, KeysMode},
    gateway::shared::Shared,
};

const TEXT: &str = "lsk_1a1a1a1a1a1a1a1a_BwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwc";

fn api_key(models: &[&str], methods: &[&str]) -> ApiKey {
    let whole: WholeApiKey = TEXT.parse().expect("a key");
    let owned = |texts: &[&str]| texts.iter().map(|text| (*text).to_owned()).collect();
    ApiKey {
        id: whole.id().0.into(),
        hash: whole.hash().into(),
        name: "press-7".to_owned(),
        models: owned(models),
        methods: owned(methods).into(),
        expires: None,
        rate: None,
        burst: None,
    }
}

fn head(rows: &[(&'static str, &str)]) -> HeaderMap {
    let row = |(name, value): &(&'static str, &str)| {
        (HeaderName::from_static(name), HeaderValue::from_str(value).expect("a legal value"))
    };
    rows.iter().map(row).collect()
}

fn optional_keys() -> GatewayConfig {
    GatewayConfig { keys: KeysMode::Optional, ..GatewayConfig::default() }
}

fn origin() -> Origin {
    Origin { address: IpAddr::from([10, 0, 0, 7]), certificate: None }
}

fn certificate(role: Role) -> Arc<PeerIdentity> {
    Arc::new(PeerIdentity {
        cluster: lineside_wire::ClusterId::from_bytes([1; 16]),
        node: lineside_wire::NodeId::from_bytes(2_u128.to_be_bytes()),
        role,
        name: "weld".to_owned(),
        not_after: SystemTime::UNIX_EPOCH,
        serial: "01".to_owned(),
        generation: 1,
    })
}

#[test]
fn a_key_is_valid_until_its_end_and_only_whole() {
    let key = ApiKey { expires: Some(1_000), ..api_key(&["*"], &["infer"]) };
    let ring = KeyRing::new([key.into()], &KeyRing::default(), &Quotas::default());
    assert!(ring.find(TEXT.as_bytes(), 999).is_some());
    assert!(ring.find(TEXT.as_bytes(), 1_000).is_none(), "its time is over");
    for wrong in
        [&TEXT[..TEXT.len() - 1], "lsk_", &TEXT.replace("1a1a_", "1b1b_"), &TEXT.replace("_Bw", "_Cw")]
    {
        assert!(ring.find(wrong.as_bytes(), 1).is_none(), "{wrong}");
    }
    assert!(ring.find(&[0xff; 64], 1).is_none());
    assert!(
        KeyRing::new(Vec::new(), &ring, &Quotas::default()).find(TEXT.as_bytes(), 1).is_none(),
        "revoked"
    );
}

#[test]
fn only_a_key_that_says_so_is_local_only_and_that_allows_it_nothing() {
    let caller = |methods: &[&str]| {
        let shared = Shared::new(optional_keys());
        shared.auth.set_keys(vec![api_key(&["*"], methods)]);
        let caller = shared.auth.caller(&origin(), &head(&[("x-api-key", TEXT)])).unwrap();
        let job = shared.auth.job_owner(Owner::Key([0x1a; 8])).unwrap();
        (caller.is_local_only(), job.is_local_only(), shared.auth.allows(&caller, Permission::Infer, None))
    };
    assert_eq!(caller(&["infer", "local-only"]), (true, true, true));
    assert_eq!(caller(&["models.list", "local-only"]), (true, true, false));
    assert_eq!(caller(&["*"]), (false, false, true));
    let forwarded = |owner| Caller::internal(owner, false).is_local_only();
    assert!(forwarded(Owner::Key([0x1a; 8])) && !forwarded(Owner::Loopback));
}

#[tokio::test(start_paused = true)]
async fn a_limit_of_its_own_is_counted_on_while_it_stays_the_same() {
    let key = api_key(&["*"], &["infer"]);
    let ring = |burst: Option<u32>, before: &KeyRing| {
        KeyRing::new(
            [ApiKey { rate: burst.and(Some(1)), burst, ..key.clone() }.into()],
            before,
            &Quotas::default(),
        )
    };
    let charged = |ring: &KeyRing| {
        ring.limiter(ClientKey::Key(*key.id)).expect("its own").charge(ClientKey::Key(*key.id), 2).is_ok()
    };
    let first = ring(Some(2), &KeyRing::default());
    assert!(charged(&first));
    let second = ring(Some(2), &first);
    assert!(!charged(&second), "a new list gives nobody a new quota");
    assert!(charged(&ring(Some(3), &second)));
    assert!(ring(None, &second).limiter(ClientKey::Key(*key.id)).is_none());
}

#[test]
fn callers_are_their_certificate_then_their_key_then_their_name_then_their_address() {
    let shared = Shared::new(optional_keys());
    shared.auth.set_keys(vec![api_key(&["*"], &["infer"])]);
    let caller =
        |origin: &Origin, rows: &[(&'static str, &str)]| shared.auth.caller(origin, &head(rows)).unwrap();
    let certified = Origin { certificate: Some(certificate(Role::Client)), ..origin() };
    assert!(matches!(caller(&certified, &[("x-api-key", TEXT)]).who, Who::Certificate(_)));
    let keyed = caller(&origin(), &[("x-api-key", TEXT)]);
    assert!(matches!(keyed.who, Who::Key(key) if key.name == "press-7"));
    assert_eq!(keyed.charged, ClientKey::Key([0x1a; 8]));
    let named = caller(&origin(), &[("authorization", "Bearer sk-unused")]);
    assert!(matches!((named.who, named.charged), (Who::Anonymous(_), ClientKey::Name { .. })));
    let anonymous = caller(&origin(), &[]);
    assert!(matches!((anonymous.who, anonymous.charged), (Who::Anonymous(_), ClientKey::Address(_))));
}

#[test]
fn behind_a_trusted_proxy_a_client_is_where_the_proxy_says() {
    let trusted_proxies = vec!["10.0.0.7".parse().expect("a network")];
    let shared = Shared::new(GatewayConfig { trusted_proxies, ..optional_keys() });
    let forwarded = head(&[("x-forwarded-for", "192.0.2.9")]);
    assert_eq!(shared.auth.caller(&origin(), &forwarded).unwrap().address, IpAddr::from([192, 0, 2, 9]));
    let untrusted = Origin { address: IpAddr::from([10, 0, 0, 8]), ..origin() };
    assert_eq!(shared.auth.caller(&untrusted, &forwarded).unwrap().address, untrusted.address);
}

#[test]
fn what_is_required_can_change_while_the_gateway_is_open() {
    let shared = Shared::new(optional_keys());
    let config = GatewayConfig { keys: KeysMode::Required, ..optional_keys() };
    assert!(shared.auth.caller(&origin(), &HeaderMap::new()).is_ok());
    shared.reload(config);
    let refused = shared.auth.caller(&origin(), &head(&[("x-api-key", "press")])).unwrap_err();
    assert_eq!((refused.status, refused.name()), (StatusCode::UNAUTHORIZED, UNAUTHENTICATED));
    assert!(refused.message().contains("lineside keys create"), "{}", refused.message());
}

#[test]
fn a_key_may_what_it_says_and_is_told_what_it_lacks() {
    let shared = Shared::new(optional_keys());
    shared.auth.set_keys(vec![api_key(&["defect*"], &["infer", "models.l*"])]);
    let caller = shared.auth.caller(&origin(), &head(&[("x-api-key", TEXT)])).unwrap();
    let may = |permission, model| shared.auth.may(&caller, permission, model);
    assert_eq!(may(Permission::Infer, Some("defect-v2")), Ok(()));
    assert_eq!(may(Permission::Infer, None), Ok(()), "the model is told later");
    assert_eq!(may(Permission::Models, None), Ok(()), "of a list, what is in it is asked later");
    assert_eq!(may(Permission::Load, Some("defect-v2")), Ok(()), "models.l* is models.load, too");
    let text = |permission, model| may(permission, model).unwrap_err().message;
    let denial = text(Permission::Infer, Some("weld"));
    assert!(denial.contains("\"press-7\" (1a1a1a1a1a1a1a1a)") && denial.contains("defect*"), "{denial}");
    assert!(denial.contains("--model of `lineside keys update`"), "{denial}");
    assert!(text(Permission::Unload, Some("defect-v2")).contains("--method of"));
    assert!(text(Permission::Cluster, None).contains("cluster.members"));
    assert!(text(Permission::Infer, Some(&"x".repeat(10_000))).len() < 1_000);
}

#[test]
fn a_key_that_is_revoked_loses_what_it_opened_before() {
    let shared = Shared::new(optional_keys());
    shared.auth.set_keys(vec![api_key(&["*"], &["*"])]);
    let caller = shared.auth.caller(&origin(), &head(&[("x-api-key", TEXT)])).unwrap();
    assert!(
        shared.auth.may(&caller, Permission::Infer, Some("weld")).is_ok() && shared.auth.is_valid(&caller)
    );
    let other = ApiKey { id: [9; 8].into(), ..api_key(&["*"], &["*"]) };
    shared.auth.set_keys(vec![other]);
    let refused = shared.auth.may(&caller, Permission::Infer, Some("weld")).unwrap_err();
    assert!(refused.code == FaultCode::PermissionDenied && refused.message.contains("revoked"), "{refused}");
    assert!(!shared.auth.is_valid(&caller));
}

#[test]
fn who_may_change_models_is_a_setting() {
    let by = |control| Shared::new(GatewayConfig { model_control: control, ..optional_keys() });
    let who = |shared: &Shared, certificate: Option<Arc<PeerIdentity>>| {
        shared.auth.caller(&Origin { certificate, ..origin() }, &HeaderMap::new()).unwrap()
    };
    let changes = [Permission::Load, Permission::Unload, Permission::Logging];
    let reads = [Permission::Infer, Permission::Models, Permission::Statistics, Permission::Cluster];
    for (control, anonymous, client, admin) in [
        (ModelControl::Keys, false, false, true),
        (ModelControl::Open, true, true, true),
        (ModelControl::Off, false, false, false),
    ] {
        let shared = by(control);
        let callers = [
            (who(&shared, None), anonymous),
            (who(&shared, Some(certificate(Role::Client))), client),
            (who(&shared, Some(certificate(Role::Admin))), admin),
        ];
        for (caller, may) in &callers {
            for change in changes {
                assert_eq!(
                    shared.auth.may(caller, change, None).is_ok(),
                    *may,
                    "{control:?} {caller:?} {change:?}"
                );
            }
            assert!(reads.iter().all(|read| shared.auth.may(caller, *read, None).is_ok()));
        }
        let peer = shared.auth.peer(&certificate(Role::Admin), origin().address).unwrap();
        assert_eq!(shared.auth.may(&peer, Permission::Load, None), Ok(()), "over QUIC");
    }
}

#[test]
fn a_board_whose_clock_starts_anew_takes_no_key_whose_time_is_over() {
    let clock = lineside_certs::Clock::reading(|| SystemTime::UNIX_EPOCH);
    let last_known = wall_clock() + std::time::Duration::from_secs(1_000_000);
    clock.learn(last_known);
    let shared = Shared::with(optional_keys(), None, clock);
    let expiry = unix_seconds(last_known);
    let authenticate = || shared.auth.caller(&origin(), &head(&[("x-api-key", TEXT)]));
    shared.auth.set_keys(vec![ApiKey { expires: Some(expiry - 1), ..api_key(&["*"], &["infer"]) }]);
    assert!(authenticate().is_err());
    shared.auth.set_keys(vec![ApiKey { expires: Some(expiry + 1_000), ..api_key(&["*"], &["infer"]) }]);
    assert!(authenticate().is_ok());
}

#[test]
fn every_permission_goes_by_methods_that_a_key_can_be_allowed() {
    let mut methods: Vec<_> = Permission::ALL.iter().flat_map(|one| one.methods()).copied().collect();
    let mut allowed = lineside_certs::API_KEY_METHODS.to_vec();
    methods.sort_unstable();
    allowed.sort_unstable();
    assert_eq!(methods, allowed);
}

#[tokio::test(start_paused = true)]
async fn guesses_cost_and_a_valid_key_is_not_shut_out_by_them() {
    let shared = Shared::new(optional_keys());
    shared.auth.set_keys(vec![api_key(&["*"], &["infer"])]);
    let guess = |text: &str| shared.auth.caller(&origin(), &head(&[("x-api-key", text)]));
    let wrong = TEXT.replace("_Bw", "_Cw");
    let rejections: Vec<_> = (0..12).map(|_| guess(&wrong).unwrap_err()).collect();
    let (unauthorized, throttled): (Vec<_>, Vec<_>) =
        rejections.iter().partition(|one| one.status == StatusCode::UNAUTHORIZED);
    assert_eq!(unauthorized.len(), 10);
    assert!(
        throttled.iter().all(|one| one.limit == Some("failed-keys") && one.retry_after_seconds().is_some())
    );
    assert!(guess(TEXT).is_ok());
    let elsewhere = Origin { address: IpAddr::from([10, 0, 0, 8]), ..origin() };
    let refused = shared.auth.caller(&elsewhere, &head(&[("x-api-key", "lsk_")])).unwrap_err();
    assert_eq!(refused.message(), unauthorized[0].message(), "one text for all reasons");
}

//! Compiles the decoder of each message once, in this crate.
//!
//! An optimised build compiles a generic function again in every crate that calls it, and one message's decoder is tens of
//! kilobytes. But if the function is `#[inline(never)]`, as [`decode_part`] is, rustc links to a dependency's instance.
//! A message that is missing here still works, and only builds more slowly.

use std::hint::black_box;

use crate::decode_part;

macro_rules! instantiate {
    ($($message:ident),* $(,)?) => {
        $(black_box(decode_part::<crate::$message> as fn(&[u8]) -> _);)*
    };
}

/// Names each decoder, which makes rustc compile it. Nothing calls this.
pub fn instantiate_decoders() {
    instantiate![
        ActivityResult,
        CancelParams,
        ChangeParams,
        ChangeResult,
        ClusterStatus,
        DesiredParams,
        DesiredResult,
        Empty,
        Enrolled,
        GenerateParams,
        GeneratedEnd,
        GeneratedItem,
        Greeting,
        HeldPieces,
        InferParams,
        InferResult,
        JobsAnswer,
        JobsRequest,
        JoinParams,
        ManifestParams,
        MemberState,
        MembersResult,
        ModelInfo,
        ModelManifest,
        ModelParams,
        ModelsResult,
        OfferParams,
        OfferResult,
        PieceParams,
        RemoveParams,
        RemoveResult,
        RenewExpiredParams,
        RenewParams,
        RollbackParams,
        RollbackResult,
        RolloutParams,
        RolloutResult,
        SettingsParams,
        SettingsResult,
        SignedTrust,
        StatisticsParams,
        StatisticsResult,
        TextBegun,
        TrustList,
        UsageReport,
        WebParams
    ];
}

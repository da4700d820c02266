mod growth;

use super::*;

const LIMITS: Limits = with_slots(3);

const fn with_slots(slots: usize) -> Limits {
    Limits { cache: Capacity { slots, context: 2000, tokens: slots * 2000 }, waiting: 8 }
}

/// Room for four sequences of 25 tokens, or one of 100.
const SMALL: Limits = Limits { cache: Capacity { slots: 4, context: 100, tokens: 100 }, waiting: 3 };

fn slot_request(id: u64, prompt: &[u32], completion_max: usize) -> SlotRequest {
    SlotRequest { id, prompt: prompt.to_vec(), completion_max, caller: id, priority: 0.into() }
}

/// Prefills the next chunk. After the last one, starts decoding with the token 900.
fn prefill(schedule: &mut Schedule) -> Option<(u64, usize, usize)> {
    let _ = schedule.resize_for_next();
    let chunk = schedule.next_chunk()?;
    schedule.record_prefill(&chunk, Duration::from_millis(5 * chunk.tokens.len() as u64));
    if chunk.is_last {
        let _ = schedule.start_decoding(chunk.id, 900);
    }
    Some((chunk.id, chunk.past, chunk.tokens.len()))
}

fn decoding(schedule: &Schedule) -> Vec<u64> {
    schedule.step().into_iter().map(|(id, _)| id).collect()
}

#[test]
fn chunks_are_large_when_alone_and_small_while_others_decode() {
    let mut schedule = Schedule::new(LIMITS);
    schedule.offer(slot_request(1, &[7; 200], 10)).unwrap();
    assert_eq!([prefill(&mut schedule), prefill(&mut schedule)], [Some((1, 0, 128)), Some((1, 128, 72))]);
    schedule.offer(slot_request(2, &[8; 100], 10)).unwrap();
    // 30 tokens of 5 ms fit in 150 ms.
    let chunks: Vec<_> = std::iter::from_fn(|| prefill(&mut schedule)).map(|(_, _, count)| count).collect();
    assert!(chunks.len() > 2 && chunks.iter().all(|count| *count <= 32), "{chunks:?}");
    assert_eq!((chunks.iter().sum::<usize>(), decoding(&schedule)), (100, vec![1, 2]));
}

#[test]
fn chunks_are_small_while_a_line_runs() {
    let mut schedule = Schedule::new(LIMITS);
    schedule.offer(slot_request(1, &[7; 200], 10)).unwrap();
    schedule.expect_part(true);
    assert_eq!(prefill(&mut schedule), Some((1, 0, 8)));
    schedule.expect_part(false);
    assert_eq!(prefill(&mut schedule), Some((1, 8, 128)));
}

#[test]
fn no_chunk_has_a_single_token() {
    let mut schedule = Schedule::new(LIMITS);
    schedule.offer(slot_request(1, &[7; 129], 10)).unwrap();
    assert_eq!([prefill(&mut schedule), prefill(&mut schedule)], [Some((1, 0, 127)), Some((1, 127, 2))]);
}

#[test]
fn one_slow_chunk_shrinks_the_next() {
    let mut schedule = Schedule::new(LIMITS);
    schedule.offer(slot_request(1, &[7; 20], 10)).unwrap();
    let first = schedule.next_chunk().unwrap();
    schedule.record_prefill(&first, Duration::from_millis(20 * 15));
    assert_eq!(schedule.start_decoding(1, 900), None);
    schedule.offer(slot_request(2, &[8; 100], 10)).unwrap();
    assert_eq!(schedule.next_chunk().unwrap().tokens.len(), 10, "as many as fit into 150 ms");
}

#[test]
fn decoding_slots_stay_contiguous_when_one_ends() {
    let mut schedule = Schedule::new(LIMITS);
    for id in 1..=3 {
        schedule.offer(slot_request(id, &[id as u32; 5], 10)).unwrap();
        prefill(&mut schedule);
    }
    schedule.record_step();
    assert_eq!(schedule.end(1), Some(Swap { one: 0, other: 2, tokens: 6 }));
    assert_eq!(decoding(&schedule), [3, 2]);
    assert_eq!(schedule.end(2), None);
    assert_eq!(decoding(&schedule), [3]);
    assert_eq!(schedule.step(), [(3, DecodeInput { token: 900, past: 6 })]);
}

#[test]
fn a_slot_moves_to_the_front_when_it_starts_decoding() {
    let mut schedule = Schedule::new(LIMITS);
    schedule.offer(slot_request(1, &[1; 300], 10)).unwrap();
    schedule.offer(slot_request(2, &[2; 20], 10)).unwrap();
    let first = schedule.next_chunk().unwrap();
    assert_eq!((first.id, first.slot), (2, 1), "the shorter one");
    schedule.record_prefill(&first, Duration::from_millis(1));
    assert_eq!(schedule.start_decoding(2, 900), Some(Swap { one: 1, other: 0, tokens: 20 }));
    assert_eq!(schedule.next_chunk().unwrap().slot, 1);
}

#[test]
fn short_prompts_do_not_starve_a_long_one() {
    let mut schedule = Schedule::new(LIMITS);
    schedule.offer(slot_request(0, &[1; 1000], 10)).unwrap();
    for id in 1..200 {
        schedule.offer(slot_request(id, &[2; 200], 1)).unwrap();
        let chunk = schedule.next_chunk().unwrap();
        schedule.record_prefill(&chunk, Duration::from_millis(1));
        if chunk.is_last {
            if chunk.id == 0 {
                return;
            }
            assert_eq!(schedule.end(chunk.id), None);
        }
        schedule.waiting.truncate(2);
    }
    panic!("it was never read");
}

#[test]
fn the_next_turn_of_a_conversation_prefills_only_new_tokens() {
    let mut schedule = Schedule::new(LIMITS);
    schedule.offer(slot_request(1, &[1, 2, 3, 4], 10)).unwrap();
    assert_eq!(prefill(&mut schedule), Some((1, 0, 4)));
    schedule.record_step();
    schedule.push_token(1, 901);
    let _ = schedule.end(1);
    schedule.offer(slot_request(2, &[1, 2, 3, 4, 900, 901, 5, 6], 10)).unwrap();
    // The cache holds every processed token, which excludes the completion's last one.
    assert_eq!(prefill(&mut schedule), Some((2, 5, 3)));
    assert_eq!(schedule.reused_tokens(2), 5);
    let _ = schedule.end(2);
    // With the same prompt again, its last tokens are prefilled again.
    schedule.offer(slot_request(3, &[1, 2, 3, 4, 900, 901, 5, 6], 10)).unwrap();
    assert_eq!(prefill(&mut schedule), Some((3, 6, 2)));
}

#[test]
fn a_conversation_is_not_evicted_for_a_short_common_prefix() {
    let mut schedule = Schedule::new(LIMITS);
    let first: Vec<u32> = (0..50).collect();
    schedule.offer(slot_request(1, &first, 1)).unwrap();
    prefill(&mut schedule);
    let _ = schedule.end(1);
    schedule.offer(slot_request(2, &[0, 1, 2, 99], 1)).unwrap();
    assert_eq!(schedule.next_chunk().unwrap().slot, 1);
    let _ = schedule.end(2);
    schedule.clear_prefixes();
    schedule.offer(slot_request(3, &first, 1)).unwrap();
    assert_eq!(prefill(&mut schedule), Some((3, 0, 50)), "what a failed run left is not trusted");
}

#[test]
fn a_request_waits_for_a_slot_and_for_tokens() {
    let mut schedule = Schedule::new(SMALL);
    schedule.offer(slot_request(1, &[1; 55], 5)).unwrap();
    schedule.offer(slot_request(2, &[2; 55], 5)).unwrap();
    schedule.offer(slot_request(3, &[3; 10], 10)).unwrap();
    assert_eq!(schedule.offer(slot_request(4, &[4; 10], 10)).unwrap_err().id, 4);
    assert_eq!((prefill(&mut schedule), prefill(&mut schedule)), (Some((1, 0, 55)), None));
    let _ = schedule.end(1);
    assert_eq!((prefill(&mut schedule), prefill(&mut schedule)), (Some((2, 0, 55)), None));
    let _ = schedule.end(2);
    assert_eq!(prefill(&mut schedule), Some((3, 0, 10)));
    let _ = schedule.end(3);
    assert!(schedule.is_idle());
}

#[test]
fn a_long_request_waits_for_room_and_is_not_overtaken() {
    let mut schedule = Schedule::new(SMALL);
    for id in 1..=3 {
        schedule.offer(slot_request(id, &[id as u32; 5], 20)).unwrap();
        prefill(&mut schedule);
    }
    schedule.offer(slot_request(4, &[4; 30], 5)).unwrap();
    schedule.offer(slot_request(5, &[5; 5], 5)).unwrap();
    let _ = schedule.end(1);
    assert_eq!(prefill(&mut schedule), None, "beside 35 tokens there is room for one more text");
    let _ = schedule.end(3);
    let kept = vec![CachedPrefix { slot: 0, tokens: 5 }, CachedPrefix { slot: 1, tokens: 5 }];
    assert_eq!(
        schedule.resize_for_next(),
        Some(Resize { layout: Layout { slots: 2, slot_tokens: 50 }, kept })
    );
    assert_eq!((prefill(&mut schedule), prefill(&mut schedule)), (Some((4, 0, 30)), None));
    assert_eq!(decoding(&schedule), [2, 4]);

    let _ = schedule.end(4);
    for id in [6, 7] {
        schedule.offer(slot_request(id, &[id as u32; 5], 5)).unwrap();
    }
    while prefill(&mut schedule).is_some() {}
    assert_eq!(decoding(&schedule), [2, 5, 6, 7], "all rows are there again");
}

#[test]
fn a_long_conversation_stays_cached_while_short_requests_fit_beside_it() {
    let mut schedule = Schedule::new(SMALL);
    let conversation: Vec<u32> = (0..60).collect();
    for (id, prompt, expected) in
        [(1, &conversation[..40], (0, 40)), (2, &[7; 5], (0, 5)), (3, &conversation, (40, 20))]
    {
        schedule.offer(slot_request(id, prompt, 5)).unwrap();
        assert_eq!(prefill(&mut schedule), Some((id, expected.0, expected.1)));
        let _ = schedule.end(id);
    }
}

#[test]
fn requests_are_ordered_by_priority_and_then_by_their_caller_s_load() {
    let mut schedule = Schedule::new(with_slots(1));
    let mut order = Vec::new();
    let high = CallPriority { client: lineside_wire::Priority::High, requested: 0 };
    for (id, priority) in [(1, 3.into()), (2, 0.into()), (3, 1.into()), (4, high)] {
        schedule.offer(SlotRequest { priority, ..slot_request(id, &[1; 5], 5) }).unwrap();
    }
    while let Some((id, ..)) = prefill(&mut schedule) {
        order.push(id);
        let _ = schedule.end(id);
    }
    assert_eq!(order, [4, 2, 3, 1]);

    let mut schedule = Schedule::new(with_slots(2));
    for (id, caller) in [(1, 1), (2, 1), (3, 2)] {
        schedule.offer(SlotRequest { caller, ..slot_request(id, &[id as u32; 5], 5) }).unwrap();
    }
    assert_eq!([prefill(&mut schedule), prefill(&mut schedule)].map(|prefill| prefill.unwrap().0), [1, 3]);
}

//! Random sequences of events in a classic group: members join, sync, send heartbeats, miss responses, stop and return,
//! while the coordinator moves and loses records that were not committed.

use proptest::prelude::*;

use super::*;

const SLOTS: usize = 5;

#[derive(Debug, Clone)]
enum Step {
    /// The client sends its next request.
    Act(usize),
    /// The client joins again without being told to. If the flag is set, its metadata has changed.
    Rejoin(usize, bool),
    /// The response to the client's request is lost.
    Lose(usize),
    Commit(usize, i32),
    Leave(usize),
    Die(usize),
    Time(u64),
    Move,
    /// The coordinator moves before the records of the next request are committed.
    LoseNext,
    /// A KIP-848 member joins the group (`true`) or leaves it (`false`).
    Other(bool),
}

fn step() -> impl Strategy<Value = Step> {
    let slot = 0..SLOTS;
    prop_oneof![
        20 => slot.clone().prop_map(Step::Act),
        2 => (slot.clone(), any::<bool>()).prop_map(|(slot, changed)| Step::Rejoin(slot, changed)),
        2 => slot.clone().prop_map(Step::Lose),
        4 => (slot.clone(), 0..2).prop_map(|(slot, older)| Step::Commit(slot, older)),
        1 => slot.clone().prop_map(Step::Leave),
        2 => slot.prop_map(Step::Die),
        6 => (1..5_000_u64).prop_map(Step::Time),
        1 => Just(Step::Move),
        1 => Just(Step::LoseNext),
        1 => any::<bool>().prop_map(Step::Other),
    ]
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum WaitsFor {
    Join,
    Sync,
}

/// A client, with the state that it knows.
#[derive(Debug, Clone, Default)]
struct Client {
    id: Option<MemberId>,
    joined: Option<JoinReply>,
    assignment: Option<Bytes>,
    metadata: u8,
}

struct Model {
    world: World,
    clients: [Option<Client>; SLOTS],
    waits: BTreeMap<usize, (RequestId, WaitsFor)>,
    lives: usize,
    lose_next: bool,
    /// The leader and the protocol that members were told for each generation. A static leader is named by its instance
    /// id.
    generations: BTreeMap<i32, (String, String)>,
    /// The assignment that members were told for each generation. Each assignment has a unique number.
    assignments: BTreeMap<i32, String>,
    assigned: usize,
    identities: BTreeMap<MemberId, String>,
    /// Whether a KIP-848 member is in the group.
    has_other: bool,
}

/// The first two slots are static members.
fn instance_of(slot: usize) -> Option<InstanceId> {
    (slot < 2).then(|| instance(&format!("s{slot}")))
}

impl Model {
    fn new() -> Self {
        Self {
            world: World::new(),
            clients: Default::default(),
            waits: BTreeMap::new(),
            lives: 0,
            lose_next: false,
            generations: BTreeMap::new(),
            assignments: BTreeMap::new(),
            assigned: 0,
            identities: BTreeMap::new(),
            has_other: false,
        }
    }

    fn move_coordinator(&mut self) {
        self.world.load();
        // Clients with waiting requests are told that the coordinator has moved, and send them to the new one.
        self.waits.clear();
        self.world.replies.clear();
    }

    fn send(&mut self, request: Request) -> Option<RequestId> {
        if std::mem::take(&mut self.lose_next) {
            self.world.shard.handle(self.world.now, RequestId(u64::MAX), request);
            self.move_coordinator();
            return None;
        }
        let request_id = self.world.send(request);
        Some(request_id)
    }

    fn join(&mut self, slot: usize) {
        self.lives += 1;
        let client = self.clients[slot].get_or_insert_default();
        client.joined = None;
        client.assignment = None;
        let names = [["p", "q"].as_slice(), &["q", "p"], &["p"]][slot % 3];
        let metadata = Bytes::from(vec![slot as u8, client.metadata]);
        let protocol = |name: &&str| Protocol { name: (*name).to_owned(), metadata: metadata.clone() };
        let fresh = member(&format!("m{}-{}", slot, self.lives));
        self.identities.insert(fresh.clone(), instance_of(slot).map_or(fresh.to_string(), |it| it.to_string()));
        let request = JoinRequest {
            member: client.id.clone(),
            fresh,
            instance: instance_of(slot),
            session_timeout: Duration::from_secs(6 + 5 * slot as u64),
            protocols: names.iter().map(protocol).collect(),
            require_known_member: slot == 2,
            ..joining("unused")
        };
        if let Some(request_id) = self.send(Request::Join(request)) {
            self.waits.insert(slot, (request_id, WaitsFor::Join));
        }
    }

    fn sync(&mut self, slot: usize, joined: &JoinReply) {
        self.assigned += 1;
        let number = Bytes::from(format!("{}", self.assigned));
        let leads = joined.leader == joined.member && !joined.skip_assignment;
        let to = joined.members.iter().filter(|_| leads).map(|member| (member.member.clone(), number.clone()));
        let request = SyncRequest {
            instance: instance_of(slot),
            protocol: Some(joined.protocol.clone()),
            assignments: to.collect(),
            ..syncing(&joined.member, joined.generation.get(), &[])
        };
        if let Some(request_id) = self.send(Request::Sync(request)) {
            self.waits.insert(slot, (request_id, WaitsFor::Sync));
        }
    }

    fn act(&mut self, slot: usize) -> Result<(), TestCaseError> {
        if self.waits.contains_key(&slot) {
            return Ok(());
        }
        match self.clients[slot].clone() {
            Some(Client { joined: Some(joined), assignment: None, .. }) => self.sync(slot, &joined),
            Some(Client { joined: Some(joined), .. }) => {
                let member = joined.member;
                let generation = joined.generation;
                let instance = instance_of(slot);
                let request = Request::ClassicHeartbeat { group: group(), member, generation, instance };
                let request_id = self.send(request);
                if let Some(Some(Err(error))) = request_id.map(|request_id| self.world.reply(request_id)) {
                    self.rejected(slot, &error)?;
                }
            }
            Some(_) | None => self.join(slot),
        }
        Ok(())
    }

    fn rejected(&mut self, slot: usize, error: &Error) -> Result<(), TestCaseError> {
        let Some(client) = &mut self.clients[slot] else { return Ok(()) };
        (client.joined, client.assignment) = (None, None);
        match error.code() {
            ErrorCode::UnknownMemberId => client.id = None,
            ErrorCode::RebalanceInProgress | ErrorCode::IllegalGeneration => {}
            ErrorCode::InconsistentGroupProtocol if self.has_other => {}
            other => prop_assert!(false, "slot {slot}: {other}: {error}"),
        }
        Ok(())
    }

    /// Lets the clients process the responses that they have got.
    fn hear(&mut self) -> Result<(), TestCaseError> {
        for (slot, (request_id, waits)) in self.waits.clone() {
            let Some(reply) = self.world.reply(request_id) else { continue };
            self.waits.remove(&slot);
            match reply {
                Ok(Response::Joined(response)) => {
                    prop_assert_eq!(waits, WaitsFor::Join);
                    self.check_joined(&response)?;
                    let client = self.clients[slot].get_or_insert_default();
                    client.id = Some(response.member.clone());
                    client.joined = Some(response);
                }
                Ok(Response::MemberIdRequired(id)) => self.clients[slot].get_or_insert_default().id = Some(id),
                Ok(Response::Synced(response)) => {
                    prop_assert_eq!(waits, WaitsFor::Sync);
                    let client = self.clients[slot].get_or_insert_default();
                    let joined = client.joined.clone().unwrap();
                    client.assignment = Some(response.assignment.clone());
                    prop_assert_eq!(&response.protocol, &joined.protocol);
                    let number = String::from_utf8(response.assignment.to_vec()).unwrap();
                    let one = self.assignments.entry(joined.generation.get()).or_insert_with(|| number.clone());
                    prop_assert_eq!(&*one, &number, "members of one generation got different assignments");
                }
                Ok(other) => prop_assert!(false, "{other:?}"),
                Err(error) => self.rejected(slot, &error)?,
            }
        }
        Ok(())
    }

    fn check_joined(&mut self, response: &JoinReply) -> Result<(), TestCaseError> {
        let told = (self.identities[&response.leader].clone(), response.protocol.clone());
        let known = self.generations.entry(response.generation.get()).or_insert_with(|| told.clone());
        prop_assert_eq!(&*known, &told, "members of one generation were told different leaders or protocols");
        let newest = self.generations.keys().next_back();
        prop_assert_eq!(newest, Some(&response.generation.get()), "a join got an older generation");
        prop_assert_eq!(
            response.members.is_empty(),
            response.leader != response.member,
            "exactly the leader must get the list of members"
        );
        Ok(())
    }

    fn commit(&mut self, slot: usize, older: i32) -> Result<(), TestCaseError> {
        let Some(joined) = self.clients[slot].as_ref().and_then(|client| client.joined.clone()) else { return Ok(()) };
        let generation = joined.generation.get() - older;
        let taken = self.world.commit(Some((&joined.member, generation)), 1);
        if taken.is_ok() {
            prop_assert_eq!(
                Some(&generation),
                self.generations.keys().next_back(),
                "a commit of an older generation was accepted"
            );
        }
        Ok(())
    }

    fn other(&mut self, joins: bool) -> Result<(), TestCaseError> {
        let asked = other_beat(if joins { 0 } else { -1 });
        let Some(request_id) = self.send(Request::Heartbeat(asked)) else { return Ok(()) };
        match self.world.reply(request_id).unwrap() {
            Ok(_) => {
                let live = self.world.shard.classic.get(&group());
                prop_assert!(live.is_none_or(|live| !live.has_members()), "the group has members of both protocols");
                self.has_other = joins;
            }
            Err(error) if joins => prop_assert_eq!(error.code(), ErrorCode::InconsistentGroupProtocol),
            Err(error) => prop_assert_eq!(error.code(), ErrorCode::UnknownMemberId),
        }
        Ok(())
    }

    fn step(&mut self, step: Step) -> Result<(), TestCaseError> {
        match step {
            Step::Act(slot) => self.act(slot)?,
            Step::Rejoin(slot, changed) if !self.waits.contains_key(&slot) => {
                if let Some(client) = &mut self.clients[slot] {
                    client.metadata += u8::from(changed);
                    self.join(slot);
                }
            }
            Step::Lose(slot) => _ = self.waits.remove(&slot),
            Step::Commit(slot, older) => self.commit(slot, older)?,
            Step::Leave(slot) => {
                self.waits.remove(&slot);
                if let Some(Client { id: Some(id), .. }) = self.clients[slot].take() {
                    let members = vec![LeavingMember { member: Some(id), instance: instance_of(slot) }];
                    self.send(Request::Leave { group: group(), members });
                }
            }
            Step::Die(slot) => {
                self.waits.remove(&slot);
                self.clients[slot] = None;
            }
            Step::Other(joins) => self.other(joins)?,
            Step::Time(ms) => self.world.pass(Duration::from_millis(ms)),
            Step::Move => self.move_coordinator(),
            Step::LoseNext => self.lose_next = true,
            Step::Rejoin(..) => {}
        }
        self.hear()
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, ..ProptestConfig::default() })]

    /// `World` compares the live state with the replayed state whenever the coordinator moves, and checks that each
    /// request gets exactly one response.
    #[test]
    fn a_generation_has_one_leader_one_protocol_and_one_assignment_and_the_group_settles(
        steps in proptest::collection::vec(step(), 1..200),
    ) {
        let mut model = Model::new();
        for step in steps {
            model.step(step)?;
        }
        // From now on nothing goes wrong, and the remaining clients continue.
        model.lose_next = false;
        model.other(false)?;
        for _ in 0..200 {
            model.world.pass(Duration::from_secs(1));
            model.hear()?;
            for slot in 0..SLOTS {
                if model.clients[slot].is_some() {
                    model.act(slot)?;
                    model.hear()?;
                }
            }
        }
        prop_assert!(model.world.waiting.is_empty(), "a request never got a response");
        let living: Vec<&Client> = model.clients.iter().flatten().collect();
        let state = model.world.shard.classic.get(&group()).map_or("Empty", |live| live.state());
        prop_assert_eq!(state, if living.is_empty() { "Empty" } else { "Stable" });
        let newest = model.generations.keys().next_back();
        for client in &living {
            prop_assert!(client.assignment.is_some());
            prop_assert_eq!(client.joined.as_ref().map(|joined| joined.generation.get()), newest.copied());
        }
        let members = model.world.shard.classic.get(&group()).map_or(0, |live| live.members.len());
        prop_assert_eq!(members, living.len());
        model.world.load();
    }
}

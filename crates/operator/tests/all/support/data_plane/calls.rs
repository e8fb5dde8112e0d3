//! The RPCs of the fake pools and targets.

use super::*;

fn id(bytes: &[u8]) -> VolumeId {
    VolumeId::from_slice(bytes).unwrap()
}

#[tonic::async_trait]
impl Processes for FakeDataPlane {
    async fn pool_status(&self, endpoint: &str) -> CallResult<PoolStatus> {
        let name = self.pool_at(endpoint)?;
        let devices = self.devices(&name);
        let capacity = (devices.len() as u64) << 30;
        let mut state = self.lock();
        let disk = state.disks[&name].clone();
        let mut replicas = Vec::new();
        for (volume, replica) in &disk.replicas {
            let leader = self.leader(&state, *volume);
            let mut members = Vec::new();
            if let Some(group) = state.groups.get(volume).cloned() {
                for (id, pool) in &group.voters {
                    let up = self.is_up(&state, *volume, *id, *pool) && !state.behind.contains(pool);
                    let (matched_index, in_contact) = (Some(if up { 100 } else { 50 }), Some(up));
                    members.push(MemberStatus {
                        replica: *id,
                        pool: pool.to_bytes(),
                        voter: true,
                        matched_index,
                        in_contact,
                        lag: state
                            .lagging
                            .contains(pool)
                            .then(|| ballast_api::control::Lag { bytes: 1 << 30, ..Default::default() }),
                        ..MemberStatus::default()
                    });
                }
                for (id, (pool, polls)) in &group.learners {
                    let up = self.is_up(&state, *volume, *id, *pool);
                    let caught_up = up && *polls >= CATCH_UP_POLLS;
                    let snapshot = (!caught_up).then(|| ballast_api::control::SnapshotProgress {
                        blocks_sent: u64::from(*polls),
                        blocks_total: 3,
                    });
                    members.push(MemberStatus {
                        replica: *id,
                        pool: pool.to_bytes(),
                        voter: false,
                        matched_index: Some(if caught_up { 100 } else { 0 }),
                        in_contact: Some(up),
                        snapshot,
                        ..MemberStatus::default()
                    });
                }
            }
            if leader == Some(replica.id)
                && let Some(group) = state.groups.get_mut(volume)
            {
                group.learners.values_mut().for_each(|(_, polls)| *polls += 1);
            }
            let role = if leader == Some(replica.id) { "leader" } else { "follower" };
            let learner = state.groups.get(volume).is_some_and(|group| group.learners.contains_key(&replica.id));
            replicas.push(ReplicaStatus {
                volume: volume.to_bytes(),
                replica: replica.id,
                name: replica.name.clone(),
                role: String::from(if learner { "learner" } else { role }),
                blocks: state.groups.get(volume).map_or(0, |group| group.blocks),
                allocated_bytes: state.data_bytes.get(&replica.name).copied().unwrap_or(0),
                term: u64::from(replica.generation) << 32 | 1,
                last_index: 100,
                applied_index: 100,
                epoch: u64::from(self.was_opened(*volume)),
                leader: leader.unwrap_or(0),
                members,
                damaged_blocks: state.damaged_blocks,
                rewind: state.groups.get(volume).and_then(|group| group.rewind.clone()),
                ..ReplicaStatus::default()
            });
        }
        let allocated_bytes = replicas.iter().map(|replica| replica.allocated_bytes).sum();
        Ok(PoolStatus {
            pool: disk.pool.to_bytes(),
            protocol: if state.upgraded.contains(&name) { ballast_api::protocol::CURRENT } else { 0 },
            name,
            capacity_bytes: capacity,
            allocated_bytes,
            free_bytes: capacity - allocated_bytes,
            devices,
            read_only: state.read_only.contains(&disk.pool),
            replicas,
            peers: disk.peers,
            ..PoolStatus::default()
        })
    }

    async fn salvage(&self, endpoint: &str, request: SalvageRequest) -> CallResult<()> {
        let (name, volume) = (self.pool_at(endpoint)?, id(&request.volume));
        let state = &mut *self.lock();
        let (disk, group) = (state.disks.get_mut(&name).unwrap(), state.groups.get_mut(&volume).unwrap());
        let survivor = disk.replicas.get_mut(&volume).unwrap();
        (survivor.generation, group.generation) = (request.generation, request.generation);
        group.voters = BTreeMap::from([(survivor.id, disk.pool)]);
        Ok(())
    }

    async fn description(&self, endpoint: &str, request: VolumeRef) -> CallResult<Description> {
        let (name, state) = (self.pool_at(endpoint)?, self.lock());
        let replica = state.disks[&name].replicas.get(&id(&request.volume));
        replica.map(|replica| replica.description.clone()).ok_or_else(|| refused(endpoint, Code::NotFound, ""))
    }

    async fn set_description(&self, endpoint: &str, request: SetDescriptionRequest) -> CallResult<()> {
        let (name, mut state) = (self.pool_at(endpoint)?, self.lock());
        let replica = state.disks.get_mut(&name).unwrap().replicas.get_mut(&id(&request.volume));
        replica.ok_or_else(|| refused(endpoint, Code::NotFound, ""))?.description = request.description.unwrap();
        Ok(())
    }

    async fn set_peers(&self, endpoint: &str, peers: PeerTable) -> CallResult<()> {
        let name = self.pool_at(endpoint)?;
        self.lock().disks.get_mut(&name).unwrap().peers = peers.peers;
        Ok(())
    }

    async fn create_replica(&self, endpoint: &str, request: CreateReplicaRequest) -> CallResult<()> {
        let name = self.pool_at(endpoint)?;
        let mut state = self.lock();
        Self::check_pool_id(&state, &name, endpoint, &request.pool)?;
        let (volume, pool) = (id(&request.volume), state.disks[&name].pool);
        let members: Vec<u64> = request.members.iter().map(|member| member.replica).collect();
        if let Some(old) = state.disks[&name].replicas.get(&volume) {
            if old.id == request.replica && old.members == members {
                return Ok(());
            }
            return Err(refused(endpoint, Code::AlreadyExists, "the pool holds another replica of the volume"));
        }
        let group = state.groups.entry(volume).or_default();
        let was_member = group.voters.contains_key(&request.replica) || group.learners.contains_key(&request.replica);
        let created = group.created.insert(request.replica, pool);
        if was_member || (created.is_some() && !group.voters.is_empty()) {
            state.violations.push(format!("replica {} of {volume} was created twice", request.replica));
        }
        let replica = Replica {
            id: request.replica,
            name: request.name,
            members,
            generation: state.groups[&volume].generation,
            description: Description::default(),
        };
        // Founding replicas must all have the same size, and later ones the group's.
        let others = state.disks.values().any(|disk| disk.replicas.contains_key(&volume));
        let group = state.groups.entry(volume).or_default();
        if others && group.blocks != 0 && group.blocks != request.blocks {
            let text =
                format!("a replica of {volume} was created with {} blocks, not {}", request.blocks, group.blocks);
            state.violations.push(text);
        } else if group.voters.is_empty() {
            group.blocks = request.blocks;
        }
        state.disks.get_mut(&name).unwrap().replicas.insert(volume, replica);
        Ok(())
    }

    async fn form_group(&self, endpoint: &str, request: FormGroupRequest) -> CallResult<()> {
        let name = self.pool_at(endpoint)?;
        let mut state = self.lock();
        Self::check_pool_id(&state, &name, endpoint, &request.pool)?;
        let volume = id(&request.volume);
        let formed = state.groups.get(&volume).is_some_and(|group| !group.voters.is_empty());
        if formed {
            return Ok(());
        }
        let mut voters = BTreeMap::new();
        for member in &request.members {
            let pool = PoolId::from_slice(&member.pool).unwrap();
            let exists = state.disks.values().any(|disk| {
                disk.pool == pool && disk.replicas.get(&volume).is_some_and(|replica| replica.id == member.replica)
            });
            if !exists {
                state.violations.push(format!("group of {volume} formed without replica {}", member.replica));
            }
            voters.insert(member.replica, pool);
        }
        state.groups.entry(volume).or_default().voters = voters;
        Ok(())
    }

    async fn delete_replica(&self, endpoint: &str, request: VolumeRef) -> CallResult<()> {
        let name = self.pool_at(endpoint)?;
        let mut state = self.lock();
        Self::check_pool_id(&state, &name, endpoint, &request.pool)?;
        let volume = id(&request.volume);
        let volumes = self.sim.list::<CStorVolume>();
        let object = volumes.iter().find(|object| object.uid() == Some(volume.to_string()));
        let replicas = &mut state.disks.get_mut(&name).unwrap().replicas;
        let is_addressed = |held: &Replica| request.replica == 0 || held.id == request.replica;
        if !replicas.get(&volume).is_some_and(is_addressed) {
            return Ok(()); // a different replica, or none
        }
        let target = object.map(|object| format!("{}-target", object.name_any())).unwrap_or_default();
        if request.unused && self.sim.get::<Deployment>(NAMESPACE, &target).is_some() {
            return Err(refused(endpoint, Code::PermissionDenied, "a target has opened this volume"));
        }
        let Some(replica) = replicas.remove(&volume) else { return Ok(()) };
        let alive = object.is_some_and(|object| object.metadata.deletion_timestamp.is_none());
        let formed = object.and_then(|object| object.status.as_ref()).is_some_and(|status| status.formed);
        let votes = state.groups.get(&volume).is_some_and(|group| group.voters.contains_key(&replica.id));
        if alive && formed && votes {
            state.violations.push(format!("voter {} of {volume} was deleted", replica.id));
        }
        if alive && !formed && votes {
            // The group was formed, but `formed` was never recorded. No data was written, so the
            // operator starts over.
            state.groups.remove(&volume);
        }
        Ok(())
    }

    async fn retire_replica(&self, endpoint: &str, request: RetireReplicaRequest) -> CallResult<()> {
        let (name, replica) = (self.pool_at(endpoint)?, request.replica.unwrap());
        {
            let state = self.lock();
            Self::check_pool_id(&state, &name, endpoint, &replica.pool)?;
            let error = state.audit_error.or(request.keepers.is_empty().then_some(Code::Unavailable));
            if let Some(code) = error
                && state.disks[&name].replicas.contains_key(&id(&replica.volume))
            {
                return Err(refused(endpoint, code, "the audit has not passed"));
            }
        }
        self.delete_replica(endpoint, replica).await
    }

    async fn add_learner(&self, endpoint: &str, request: AddLearnerRequest) -> CallResult<()> {
        let name = self.pool_at(endpoint)?;
        let mut state = self.lock();
        Self::check_pool_id(&state, &name, endpoint, &request.pool)?;
        let volume = id(&request.volume);
        self.check_leader(&state, endpoint, &name, volume)?;
        let member = request.member.unwrap();
        let pool = PoolId::from_slice(&member.pool).unwrap();
        if !state.disks[&name].peers.iter().any(|peer| peer.pool == member.pool) {
            return Err(refused(endpoint, Code::FailedPrecondition, "the leader has no address for this pool"));
        }
        let group = state.groups.get_mut(&volume).unwrap();
        if !group.voters.contains_key(&member.replica) {
            group.learners.entry(member.replica).or_insert((pool, 0));
        }
        Ok(())
    }

    async fn change_voters(&self, endpoint: &str, request: ChangeVotersRequest) -> CallResult<()> {
        let name = self.pool_at(endpoint)?;
        let mut state = self.lock();
        Self::check_pool_id(&state, &name, endpoint, &request.pool)?;
        let volume = id(&request.volume);
        self.check_leader(&state, endpoint, &name, volume)?;
        let mut group = state.groups[&volume].clone();
        let mut voters = BTreeMap::new();
        for wanted in &request.voters {
            match (group.voters.get(wanted), group.learners.remove(wanted)) {
                (Some(pool), _) => voters.insert(*wanted, *pool),
                (None, Some((pool, polls))) if polls >= CATCH_UP_POLLS => voters.insert(*wanted, pool),
                _ => return Err(refused(endpoint, Code::FailedPrecondition, "not a member, or not caught up")),
            };
        }
        let up = voters.iter().filter(|(id, pool)| self.is_up(&state, volume, **id, **pool)).count();
        if up * 2 <= voters.len() {
            return Err(refused(endpoint, Code::FailedPrecondition, "a majority of the new voters is unreachable"));
        }
        group.voters = voters;
        state.groups.insert(volume, group);
        Ok(())
    }

    async fn remove_learner(&self, endpoint: &str, request: RemoveLearnerRequest) -> CallResult<()> {
        let name = self.pool_at(endpoint)?;
        let mut state = self.lock();
        Self::check_pool_id(&state, &name, endpoint, &request.pool)?;
        let volume = id(&request.volume);
        self.check_leader(&state, endpoint, &name, volume)?;
        state.groups.get_mut(&volume).unwrap().learners.remove(&request.replica);
        Ok(())
    }

    async fn grow_volume(&self, endpoint: &str, request: GrowVolumeRequest) -> CallResult<()> {
        let name = self.pool_at(endpoint)?;
        let mut state = self.lock();
        Self::check_pool_id(&state, &name, endpoint, &request.pool)?;
        let volume = id(&request.volume);
        self.check_leader(&state, endpoint, &name, volume)?;
        let group = state.groups.get_mut(&volume).unwrap();
        if request.blocks < group.blocks {
            return Err(refused(endpoint, Code::InvalidArgument, "a volume cannot shrink"));
        }
        group.blocks = request.blocks;
        Ok(())
    }

    async fn pool_report(&self, endpoint: &str) -> CallResult<PoolReport> {
        let status = self.pool_status(endpoint).await?;
        let state = self.lock();
        let mut report = PoolReport::default();
        for replica in status.replicas.iter().filter(|replica| replica.rewind.is_some()) {
            let mut history = HistoryReport::default();
            history.volume = replica.volume.clone();
            history.frozen = state.groups[&id(&replica.volume)].frozen;
            report.histories.push(history);
        }
        report.storage_network.clone_from(&state.storage_network);
        report.clock_offset_ms = state.clock_offset_ms;
        report.status = Some(status);
        Ok(report)
    }

    async fn rewind_timeline(&self, endpoint: &str, request: VolumeRef) -> CallResult<Timeline> {
        let state = self.lock();
        let group = &state.groups[&id(&request.volume)];
        group.rewind.as_ref().ok_or_else(|| refused(endpoint, Code::OutOfRange, ""))?;
        let (mut timeline, mut second) = (Timeline::default(), ActiveSecond::default());
        (second.time_s, second.written_bytes, second.trimmed_bytes) = (90, 1, 2);
        (timeline.seconds, timeline.now_s, timeline.frozen) = (vec![second], 100, group.frozen);
        Ok(timeline)
    }

    async fn freeze_history(&self, _: &str, request: FreezeHistoryRequest) -> CallResult<()> {
        self.lock().groups.get_mut(&id(&request.volume)).unwrap().frozen = request.frozen;
        Ok(())
    }

    async fn set_rewind_window(&self, endpoint: &str, request: RewindWindowRequest) -> CallResult<()> {
        let name = self.pool_at(endpoint)?;
        let mut state = self.lock();
        if !state.upgraded.contains(&name) {
            return Err(refused(endpoint, Code::Unimplemented, ""));
        }
        self.check_leader(&state, endpoint, &name, id(&request.volume))?;
        let RewindWindowRequest { window_s, budget_bytes, .. } = request;
        let status = RewindStatus { window_s, budget_bytes, ..RewindStatus::default() };
        state.groups.get_mut(&id(&request.volume)).unwrap().rewind = (window_s > 0).then_some(status);
        Ok(())
    }

    async fn transfer_leadership(&self, endpoint: &str, request: TransferLeadershipRequest) -> CallResult<()> {
        let name = self.pool_at(endpoint)?;
        let mut state = self.lock();
        if !state.upgraded.contains(&name) {
            return Err(refused(endpoint, Code::Unimplemented, ""));
        }
        Self::check_pool_id(&state, &name, endpoint, &request.pool)?;
        self.check_leader(&state, endpoint, &name, id(&request.volume))?;
        state.groups.get_mut(&id(&request.volume)).unwrap().successor = Some(request.replica);
        Ok(())
    }

    async fn target_status(&self, endpoint: &str) -> CallResult<TargetStatus> {
        if self.lock().timed_out.as_mut().map(|polled| polled.insert(endpoint.to_owned())).is_some() {
            tokio::time::sleep(std::time::Duration::from_secs(10)).await;
            return Err(CallError::Unreachable { endpoint: endpoint.to_owned(), reason: String::from("timed out") });
        }
        let name = self.target_at(endpoint)?;
        let table = self.lock().targets.get(&name).cloned().unwrap_or_else(|| self.target_file(&name));
        let initiators = self.lock().initiators.clone();
        let served = |volume: &TargetVolume| TargetVolumeStatus {
            iqn: volume.iqn.clone(),
            volume: volume.volume.clone(),
            replicas: volume.replicas.clone(),
            blocks: volume.blocks,
            state: String::from("online"),
            sessions: initiators.len().try_into().unwrap(),
            initiators: initiators.clone(),
            ..TargetVolumeStatus::default()
        };
        Ok(TargetStatus { volumes: table.volumes.iter().map(served).collect(), ..TargetStatus::default() })
    }

    async fn attachments_version(&self, endpoint: &str, _: VersionRequest) -> CallResult<u64> {
        let name = self.target_at(endpoint)?;
        Ok(self.lock().attachments.entry(name).or_default().0)
    }

    async fn replace_attachments(&self, endpoint: &str, request: ReplaceRequest) -> CallResult<()> {
        let name = self.target_at(endpoint)?;
        let mut state = self.lock();
        let current = state.attachments.entry(name).or_default();
        if current.0 != request.version {
            return Err(refused(endpoint, Code::Aborted, "the attachments have changed"));
        }
        *current = (request.version + 1, request.users);
        Ok(())
    }

    async fn probe_initiator(&self, endpoint: &str, request: ProbeRequest) -> CallResult<bool> {
        self.target_at(endpoint)?;
        if !self.lock().alive.contains(&request.user) {
            tokio::time::sleep(std::time::Duration::from_secs(5)).await;
        }
        Ok(self.lock().alive.contains(&request.user))
    }

    /// A server is stopped as `VOLUME-nfs`, and its watch as `VOLUME-nfs-watch`.
    async fn probe_nfs_client(&self, server: SocketAddr, client: &str) -> CallResult<ClientState> {
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
        let has_address =
            |volume: &CStorVolume| Server::read(volume).unwrap().unwrap_or_default().address == Some(server.ip());
        let volume = self.sim.list::<CStorVolume>().into_iter().find(has_address).unwrap();
        let (name, clients, mut state) = (volume.name_any(), Clients::read(&volume).unwrap().unwrap(), self.lock());
        if state.stopped.contains(&format!("{name}-nfs")) {
            return Err(CallError::Unreachable { endpoint: server.to_string(), reason: String::from("refused") });
        }
        Ok(match clients.node_with_id(client) {
            None => ClientState::Unknown,
            Some(node) if clients.fence_of(node).is_some() && !state.stopped.contains(&format!("{name}-nfs-watch")) => {
                state.attachments.remove(&format!("{name}-target"));
                ClientState::Fenced
            }
            Some(_) if state.alive.contains(&name) => ClientState::Alive,
            Some(_) => ClientState::Silent,
        })
    }

    async fn set_volumes(&self, endpoint: &str, volumes: VolumeTable) -> CallResult<()> {
        let name = self.target_at(endpoint)?;
        self.lock().targets.insert(name, volumes);
        Ok(())
    }
}

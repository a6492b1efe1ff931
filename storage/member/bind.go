package member

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"
)

// bind opens the data directory and returns the member's identity. A new member gets its identity from the flags, or
// from the cluster that it joins. Later starts read the identity from the directory.
func bind(ctx context.Context, cfg Config) (*DataDir, Identity, error) {
	dir, err := OpenDataDir(DataDirConfig{Dir: cfg.Dir, FS: cfg.FS, Logger: cfg.Logger, Formats: cfg.Formats})
	if err != nil {
		return nil, Identity{}, err
	}
	id, err := bindDir(ctx, dir, cfg)
	return dir, id, err
}

func bindDir(ctx context.Context, dir *DataDir, cfg Config) (Identity, error) {
	initial, err := ParseInitialCluster(cfg.InitialCluster, cfg.ClusterToken)
	if storedID, isOld := dir.Identity(); isOld {
		if err == nil && !cfg.InitialClusterIsDefault && !storedID.Joined && initial.ID != storedID.ClusterID {
			cfg.Logger.Warn("--initial-cluster does not match the cluster in the data directory; ignoring the flag",
				"data_dir", cfg.Dir, "cluster", FormatID(storedID.ClusterID),
				"remedy", "to apply the flag, stop this member and delete its data directory; "+
					"do so only if the member has never served clients")
		}
		// This is a restart, so ignore the bootstrap flags, as etcd does. Check only that keys are assigned to the same
		// raft groups as before.
		if err := dir.Bind(Identity{Routes: cfg.Routes.String()}, cfg.Version); err != nil {
			return Identity{}, fmt.Errorf("member: %w", err)
		}
		return storedID, nil
	}
	if cfg.ForceNewCluster {
		// Do not create a new member: if --data-dir is mistyped, clients would be served by an empty cluster.
		return Identity{}, fmt.Errorf("--force-new-cluster: %s contains no member data: check --data-dir, or restore a "+
			"snapshot into that directory (pebbledash snapshot restore)", cfg.Dir)
	}
	if err != nil {
		return Identity{}, err
	}
	self, err := initial.Member(cmp.Or(cfg.InitialName, cfg.Name))
	if err != nil {
		return Identity{}, err
	}
	id := Identity{
		Name: self.Name, ClusterID: initial.ID, MemberID: self.ID,
		Routes: cfg.Routes.String(), Voters: initial.Members,
	}
	began := emptyOrigin()
	if cfg.Join {
		var answer joinResponse
		if id, answer, err = join(ctx, cfg, initial, self); err != nil {
			return Identity{}, err
		}
		dir.clusterFormats, began = answer.Formats, answer.Origin
		if err := dir.rememberPeers(answer.peerURLsExcept(id.MemberID)); err != nil {
			return Identity{}, fmt.Errorf("member: cannot write the peer URLs to data directory %s: %w", cfg.Dir, err)
		}
	} else if err := checkNew(ctx, cfg, initial, self); err != nil {
		return Identity{}, err
	}
	if err := dir.writeOrigin(began); err != nil {
		return Identity{}, err
	}
	if err := dir.Bind(id, cfg.Version); err != nil {
		return Identity{}, fmt.Errorf("member: %w", err)
	}
	if err := dir.RaiseFormats(dir.clusterFormats); err != nil {
		return Identity{}, fmt.Errorf("member: %w", err)
	}
	return id, nil
}

// checkNewTimeout is how long a new member waits for its peers to report an existing cluster. Members that start
// together cannot answer each other yet, so a long timeout would delay the start of a new cluster.
const checkNewTimeout = time.Second

// checkNew asks the other initial members whether it is safe to bootstrap this member. It catches three problems: this
// member has run before and lost its data; the operator forgot --initial-cluster-state=existing; or the peers assign
// keys to raft groups differently.
func checkNew(ctx context.Context, cfg Config, initial InitialCluster, self InitialMember) error {
	others := otherPeerURLs(initial, self)
	if len(others) == 0 {
		return nil
	}
	askCtx, cancel := context.WithTimeout(ctx, checkNewTimeout)
	defer cancel()
	answer, err := fetchMemberList(askCtx, cfg, others, knownMembers, nil)
	if err != nil {
		// No member answered, so assume that the cluster is new. Fail only if ctx has ended.
		return ctx.Err()
	}
	listed, isListed := findMember(answer.Members, self.ID)
	if hasServed(listed) {
		// This member has served clients before, but its data directory is empty. So the member has lost its data.
		return errBootstrapped(listed)
	}
	if answer.ClusterID != initial.ID || !isListed {
		// The peer is in another cluster. Perhaps the operator forgot --initial-cluster-state=existing.
		if err := checkNotMeantToJoin(answer, self, others); err != nil {
			return err
		}
	}
	return checkRoutesMatch(cfg, answer)
}

// checkNotMeantToJoin returns an error if this member's flags describe a new cluster, although the operator apparently
// meant the member to join a running cluster.
func checkNotMeantToJoin(running joinResponse, self InitialMember, others []string) error {
	if !slices.ContainsFunc(running.Members, hasServed) {
		return nil
	}
	cluster := FormatID(running.ClusterID)
	var pairs []string
	for _, m := range running.Members {
		if hasServed(m) && slices.ContainsFunc(m.PeerURLs, func(u string) bool { return slices.Contains(self.PeerURLs, u) }) {
			// A member of the running cluster has our peer URL. The operator is probably replacing that cluster with a
			// new one at the same addresses, so allow the start.
			return nil
		}
		for _, u := range m.PeerURLs {
			pairs = append(pairs, cmp.Or(m.Name, self.Name)+"="+u)
		}
	}
	if running.has(self.PeerURLs) {
		return fmt.Errorf("cluster %s is running and already lists this member, but the flags describe a new cluster: start with --initial-cluster-state=existing --initial-cluster=%s",
			cluster, strings.Join(pairs, ","))
	}
	if slices.ContainsFunc(others, func(u string) bool { return !running.has([]string{u}) }) {
		// At least one of our peers is outside the running cluster. So the operator may really want a new cluster.
		// Allow the start.
		return nil
	}
	return fmt.Errorf("the other members in --initial-cluster belong to the running cluster %s, but the flags describe a new cluster: add this member (etcdctl member add %s --peer-urls=%s), and start it with --initial-cluster-state=existing",
		cluster, self.Name, strings.Join(self.PeerURLs, ","))
}

// checkRoutesMatch returns an error if this member's flags assign keys to raft groups differently than the cluster
// does.
func checkRoutesMatch(cfg Config, answer joinResponse) error {
	if flags := cfg.Routes.String(); answer.Routes != flags {
		return fmt.Errorf("this member's --resource-groups or --etcd-prefix does not match the cluster: the cluster "+
			"assigns keys to raft groups as %q, but the flags specify %q; use the same values on all members",
			answer.Routes, flags)
	}
	return nil
}

// hasServed reports whether a member has ever served clients. The client URLs show this, because a member publishes
// them just before it first serves.
func hasServed(m Info) bool { return len(m.ClientURLs) > 0 }

func errBootstrapped(m Info) error {
	return fmt.Errorf("member %s has already been bootstrapped, but its data directory is empty, so it cannot rejoin "+
		"with its old identity: remove the member (etcdctl member remove %s), and add it again",
		FormatID(m.ID), FormatID(m.ID))
}

// checkRestored returns an error if this member was reset to a backup while the rest of its cluster kept running. For
// example, an init container may repeat the restore at every start. Such a member must not start, because it has lost
// its raft votes and the writes that it acknowledged.
//
// REQUIRES: loadOrigin has been called.
func (be *backend) checkRestored(ctx context.Context, core *replica) error {
	if core.log.Bootstrapped() || be.id.Joined || be.origin == emptyOrigin() {
		return nil
	}
	others := otherPeerURLs(InitialCluster{Members: be.id.Voters}, InitialMember{ID: be.id.MemberID})
	askCtx, cancel := context.WithTimeout(ctx, checkNewTimeout)
	defer cancel()
	answer, err := fetchMemberList(askCtx, be.cfg, others, knownMembers, nil)
	if err != nil {
		// No member has answered. Assume that the cluster is new and pass the check, unless ctx has ended.
		return ctx.Err()
	}
	self, _ := findMember(answer.Members, be.id.MemberID)
	if answer.ClusterID != be.id.ClusterID || answer.Origin != be.origin || !hasServed(self) {
		return nil
	}
	return fmt.Errorf("member %[1]s was restored, so it cannot rejoin the running cluster: "+
		"delete the directory %[2]s, remove the member (etcdctl member remove %[1]s), and add it again; "+
		"to restore the whole cluster instead, stop all other members first",
		FormatID(self.ID), be.cfg.Dir)
}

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
	// Look for a verdict first. In the middle of a repair, the directory may look like anything.
	dir, err := newDataDir(cfg.dataDirConfig())
	if err == nil {
		err = dir.checkNoVerdict(&cfg)
	}
	if err == nil {
		dir, err = OpenDataDir(cfg.dataDirConfig())
	}
	if err != nil {
		return nil, Identity{}, err
	}
	id, err := bindDir(ctx, dir, cfg)
	return dir, id, err
}

func bindDir(ctx context.Context, dir *DataDir, cfg Config) (Identity, error) {
	initial, err := ParseInitialCluster(cfg.InitialCluster, cfg.ClusterToken)
	if storedID, isOld := dir.Identity(); isOld {
		o, _, _ := dir.readOrigin() // The start reports an error.
		if err == nil && o.conversion() == 0 && !cfg.InitialClusterIsDefault && !cfg.AutoJoin && !storedID.Joined && initial.ID != storedID.ClusterID {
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
	cluster := joinResponse{Origin: emptyOrigin()}
	if cfg.Join {
		id, cluster, err = join(ctx, cfg, initial, self)
	} else {
		err = checkNew(ctx, cfg, initial, self)
	}
	if err != nil {
		return Identity{}, err
	}
	return id, dir.initialize(id, cluster, cfg.Version)
}

// initialize makes a new directory that of a member of the given cluster.
func (d *DataDir) initialize(id Identity, cluster joinResponse, createdBy string) error {
	d.clusterFormats = cluster.Formats
	if id.Joined {
		if err := d.rememberPeers(cluster.peerURLsExcept(id.MemberID)); err != nil {
			return fmt.Errorf("member: cannot write the peer URLs to data directory %s: %w", d.dir, err)
		}
	}
	if err := d.writeOrigin(cluster.Origin); err != nil {
		return err
	}
	if err := d.Bind(id, createdBy); err != nil {
		return fmt.Errorf("member: %w", err)
	}
	if err := d.RaiseFormats(d.clusterFormats); err != nil {
		return fmt.Errorf("member: %w", err)
	}
	return nil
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
	if former, found := formerSelf(&cfg, answer); found {
		return errEmptied(former, answer)
	}
	if _, isListed := findMember(answer.Members, self.ID); answer.ClusterID != initial.ID || !isListed {
		// The peer is in another cluster. Perhaps the operator forgot --initial-cluster-state=existing.
		if cfg.AutoJoin && slices.ContainsFunc(answer.Members, hasServed) {
			return fmt.Errorf("a peer belongs to the running cluster %s: start with --initial-cluster-state=existing", FormatID(answer.ClusterID))
		}
		if err := checkNotMeantToJoin(answer, self, others); err != nil {
			return err
		}
	}
	return checkRoutesMatch(cfg.Routes.String(), answer)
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
		if hasServed(m) && m.isAt(self.PeerURLs) {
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
func checkRoutesMatch(flags string, answer joinResponse) error {
	if answer.Routes != flags {
		return fmt.Errorf("this member's --resource-groups or --etcd-prefix does not match the cluster: the cluster "+
			"assigns keys to raft groups as %q, but the flags specify %q; use the same values on all members",
			answer.Routes, flags)
	}
	return nil
}

// hasServed reports whether a member has ever served clients. The client URLs show this, because a member publishes
// them just before it first serves.
func hasServed(m Info) bool { return len(m.ClientURLs) > 0 }

// hasRun is like hasServed, but also true for a member that is being repaired.
func hasRun(m Info) bool { return hasServed(m) || m.Replaces != 0 }

// formerSelf returns the entry of a running cluster under which this member has run before. It goes by the peer URLs,
// because a repair changes the ID.
func formerSelf(cfg *Config, running joinResponse) (Info, bool) {
	initial, self := cfg.initialMembers()
	for _, m := range running.Members {
		// Another --initial-cluster-token asks for another cluster. But a restore has a token of its own.
		if hasRun(m) && (m.ID == self.ID || m.isAt(cfg.ownPeerURLs()) &&
			(cfg.Join || running.Origin.isRestored() || initial.mayHaveGrownFrom(running.ClusterID))) {
			return m, true
		}
	}
	return Info{}, false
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
	return be.errRestoredTwice()
}

func (be *backend) errRestoredTwice() error {
	return fmt.Errorf("member %[1]s was restored, so it cannot rejoin the running cluster: "+
		"empty the directory %[2]s, and start the member without a restore to have it repaired; "+
		"to restore the whole cluster instead, stop all other members first",
		FormatID(be.id.MemberID), be.cfg.Dir)
}

package member

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/peer"
)

// A RepairStep says how far a repair is. The numbers are the values of a metric.
type RepairStep int

// The steps of a repair.
const (
	NoRepair RepairStep = iota
	RepairChecking
	RepairWaiting
	RepairCopying
)

// RepairStatus describes a repair. Its JSON is part of the protocol between members.
type RepairStatus struct {
	Step RepairStep `json:"step"`
	// Summary says what has happened, and what the member is doing. It holds no keys or values.
	Summary string `json:"summary"`
}

// recheckInterval is how often a member that waits for its peers reads its damaged files again.
const recheckInterval = 30 * time.Second

// Repair makes the data directory fit for [Open] again, after Open has returned the given error. See "Damage and repair"
// in docs/protocol.md. It waits until ctx ends if the other members have no healthy quorum, and reports its progress to
// onStatus. It may close cfg.PeerListeners.
//
// If a person is needed, Repair returns an error with the remedy, and leaves the data as it is.
func Repair(ctx context.Context, cfg Config, damage *DamageError, onStatus func(RepairStatus)) (err error) {
	cfg.complete()
	dir, err := newDataDir(cfg.dataDirConfig())
	if err == nil {
		err = dir.chooseLogDir(cfg.WALDir)
	}
	if err == nil && !dir.exists(cfg.Dir) { // Only --wal-dir is left.
		err = dir.makeDir(cfg.Dir)
	}
	if err == nil {
		err = dir.takeLock()
	}
	if err != nil {
		return errors.Join(damage, err)
	}
	defer func() { err = errors.Join(err, dir.Close()) }()
	r := &repairer{env: &env{cfg: cfg, stopCtx: ctx}, dir: dir, damage: damage, onStatus: onStatus}
	if err := r.load(); err != nil {
		return errors.Join(damage, err)
	}
	if isWhole, err := r.recheck(ctx); isWhole || err != nil {
		return err
	}
	if err := r.checkPossible(); err != nil {
		return err
	}
	if damage.MayBeNew {
		cfg.Logger.Info("this member has no data; asking the other members for a place in their cluster")
	} else {
		cfg.Logger.Error("this member cannot use its data; repairing it from the other members", "error", damage.Cause)
	}
	r.setStatus(RepairWaiting, "is asking the other members to replace it")
	defer r.listen()()
	return r.run(ctx)
}

// repairer holds the state of one call of Repair.
type repairer struct {
	*env
	dir      *DataDir
	damage   *DamageError
	onStatus func(RepairStatus)

	mu sync.Mutex // guards the fields below, and the file REPAIR; only DataDir.replaceMu is taken under it
	// record is the content of the file REPAIR, or what it will be.
	record repairRecord
	// newID is the ID that the member asks for. It is 0 once the member has turned out to be whole.
	newID uint64
	// peers holds every known peer URL of the other members.
	peers  []string
	status RepairStatus
	// commitErr is the result of the last commit.
	commitErr error
}

// load gathers what the directory still knows.
func (r *repairer) load() (err error) {
	if err := errors.Join(r.dir.lockLogDir(), r.dir.checkLinks()); err != nil {
		return err
	}
	if r.record, err = r.dir.readRepair(); err != nil {
		return err
	}
	if v, err := r.dir.readVersion(); err == nil {
		r.id = v.identity
	}
	if r.record.Verdict == nil || r.dir.hasRejoined(r.record) {
		r.record = r.record.withVerdict(&r.damage.verdict)
	}
	v := r.record.Verdict
	if r.damage.File == r.dir.path(repairName) { // The file may be readable now.
		r.damage = &DamageError{verdict: *v, dir: r.cfg.Dir}
	}
	v.OldID = cmp.Or(v.OldID, r.id.MemberID)
	r.newID = cmp.Or(r.record.NewID, randomID())
	r.addPeers(v.Peers)
	// The file PEERS is empty if the cluster has shrunk to this member. The flags may then name former members.
	if stored, err := r.dir.peers(); v.Harm != harmDamaged || err != nil || len(stored) > 0 || !r.dir.exists(r.dir.path(peersName)) {
		r.addPeers(slices.Concat(stored, r.cfg.initialPeerURLs(), otherPeerURLs(InitialCluster{Members: r.id.Voters}, InitialMember{ID: r.id.MemberID})))
	}
	if v.Harm == harmDamaged || v.MayBeNew {
		return nil // The next start would find the damage again.
	}
	return r.dir.writeRepair(r.record)
}

func randomID() uint64 { return 1 + rand.Uint64N(math.MaxInt64) }

func (r *repairer) addPeers(urls []string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, u := range urls {
		if !slices.Contains(r.peers, u) && !slices.Contains(r.cfg.ownPeerURLs(), u) && len(r.peers) < maxKnownPeerURLs {
			r.peers = append(r.peers, u)
		}
	}
}

// maxKnownPeerURLs limits the URLs that a member under repair collects.
const maxKnownPeerURLs = 64

func (r *repairer) setStatus(step RepairStep, doing string) {
	status := RepairStatus{step, fmt.Sprintf("the member's data directory is %s; the member %s", r.damage.Harm, doing)}
	r.mu.Lock()
	r.status = status
	r.mu.Unlock()
	r.onStatus(status)
}

// recheck reads all files, and withdraws the verdict if they are intact. A read may fail only once, and that may happen
// on all members together.
func (r *repairer) recheck(ctx context.Context) (isWhole bool, err error) {
	if r.damage.Harm != harmDamaged || r.isCommitted() {
		return false, nil
	}
	r.setStatus(RepairChecking, "is checking all its files")
	r.cfg.Logger.Info("checking all files", "cause", r.damage.Cause)
	switch err := r.dir.examineAll(r.damage.File, func(int) error { return ctx.Err() }); {
	case engine.IsDamage(err):
		r.damage = asDamage(err, r.cfg.Dir) // It may be another file.
		return false, nil
	case err != nil:
		return false, err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.record.NewID != 0 {
		return false, nil // The leader has accepted an earlier request meanwhile.
	}
	now := r.cfg.Clock.Now()
	r.record, r.newID = r.record.withVerdict(nil), 0
	r.record.FalseAlarms = append(recent(r.record.FalseAlarms, now), now)
	r.record.FalseAlarms = r.record.FalseAlarms[max(0, len(r.record.FalseAlarms)-maxIncidents-1):]
	if err := r.dir.writeRepair(r.record); err != nil {
		return false, errors.Join(r.damage, err)
	}
	if len(r.record.FalseAlarms) > maxIncidents {
		return false, fmt.Errorf("reads in %s have failed more than %d times within a day, although the files are intact "+
			"now: the disk or the memory is probably failing; replace it, or start the member again to continue; the "+
			"last failure: %s", r.cfg.Dir, maxIncidents, r.damage.Cause)
	}
	r.cfg.Logger.Warn("a read has failed, but all files are intact now; check the disk", "error", r.damage.Cause)
	return true, nil
}

// isCommitted reports whether the cluster may have given up the member's old ID.
func (r *repairer) isCommitted() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.record.NewID != 0
}

// checkPossible returns an error if the repair needs a person. REQUIRES: no peer is being served yet.
func (r *repairer) checkPossible() error {
	switch {
	case !r.cfg.AutoRepair, r.cfg.ForceNewCluster, r.damage.Harm == harmDiverged, len(r.cfg.PeerListeners) == 0:
		return r.damage
	case len(r.peers) == 0 && r.damage.Harm == harmDamaged:
		return fmt.Errorf("%s; this member has no peers to repair it from: check that all volumes are mounted; then "+
			"restore a backup, or rescue the readable data: pebbledash salvage %s salvaged.db", r.damage.Cause, r.cfg.Dir)
	case r.record.NewID == 0 && len(recent(r.record.Repairs, r.cfg.Clock.Now())) >= maxIncidents:
		return fmt.Errorf("%s; this member was repaired %d times within a day, so the disk is probably failing: replace "+
			"the disk, or empty %s to allow another repair", r.damage.Cause, maxIncidents, r.cfg.Dir)
	}
	return nil
}

// run asks the other members until they have made room for this member, and prepares the directory for joining.
func (r *repairer) run(ctx context.Context) error {
	var logged time.Time
	for checked := r.cfg.Clock.Now(); ; {
		cluster, refusal := r.ask(ctx)
		if refusal == nil {
			return r.rejoin(cluster)
		}
		r.mu.Lock()
		err := r.commitErr
		r.mu.Unlock()
		if err != nil {
			return fmt.Errorf("%s; cannot begin the repair: %w; free some space, or replace the disk", r.damage.Cause, err)
		}
		if r.cfg.Clock.Since(checked) >= recheckInterval {
			if isWhole, err := r.recheck(ctx); isWhole || err != nil {
				return err
			}
			checked = r.cfg.Clock.Now()
		}
		const remedy = "start the other members; " + lostQuorumRemedy
		r.setStatus(RepairWaiting, fmt.Sprintf("waits for the other members to replace it (%v); %s", refusal, remedy))
		if r.cfg.Clock.Since(logged) >= reminderInterval {
			logged = r.cfg.Clock.Now()
			r.cfg.Logger.Warn("the repair waits for a healthy quorum of the other members", "error", refusal, "remedy", remedy)
		}
		if r.sleep(ctx, r.cfg.electionTimeout()/2); ctx.Err() != nil {
			return ctx.Err()
		}
	}
}

// reminderInterval is how often a member repeats in its log that it waits for something.
const reminderInterval = 10 * time.Second

// ask makes one attempt to get a place in the cluster. On success, r.newID is listed in the result.
func (r *repairer) ask(ctx context.Context) (joinResponse, error) {
	r.mu.Lock()
	peers := slices.Clone(r.peers)
	request := replaceRequest{
		NewID: r.newID, OldID: r.record.Verdict.OldID, Name: r.cfg.Name, PeerURLs: r.cfg.ownPeerURLs(),
		Routes: r.cfg.Routes.String(), Formats: r.cfg.Formats, AutoJoin: r.cfg.AutoJoin && r.damage.Harm == harmEmptied,
	}
	r.mu.Unlock()
	if r.damage.Harm != harmEmptied {
		// These files may be damaged too.
		request.ClusterID = r.id.ClusterID
		request.Origin, _, _ = r.dir.readOrigin()
		request.Seen, _ = r.dir.readSeen()
	}
	var refusal error
	silence := errors.New("no other member answers")
	for _, url := range peers {
		askCtx, cancel := context.WithTimeout(ctx, 2*r.requestTimeout())
		reply, err := peer.Ask(askCtx, []string{url}, r.cfg.dialConfig(), methodReplace, mustJSON(request))
		cancel()
		var answer replaceAnswer
		if err == nil {
			err = json.Unmarshal(reply, &answer)
		}
		switch {
		case err == nil && answer.Refusal == "":
			return answer.Cluster, r.commit(answer.ID)
		case err == nil:
			refusal = errors.New(answer.Refusal)
		case errors.Is(fromRemote(err), ErrMemberExists):
			return joinResponse{}, cmp.Or(r.commit(randomID()), errors.New("the new ID has been used before"))
		case errors.Is(fromRemote(err), errUnderRepair):
		case errors.As(err, new(*peer.RemoteError)):
			refusal = fmt.Errorf("the member at %s runs an older version, which cannot replace members; replace this "+
				"member by hand, or upgrade the leader", url)
		default:
			silence = fmt.Errorf("%w: %w", silence, err)
		}
	}
	return joinResponse{}, cmp.Or(refusal, silence)
}

// commit durably gives up the old identity for the given one.
func (r *repairer) commit(id uint64) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.commitLocked(id)
}

func (r *repairer) commitLocked(id uint64) error {
	record := r.record
	if record.NewID == 0 {
		now := r.cfg.Clock.Now()
		record.Repairs = append(recent(record.Repairs, now), now)
	}
	record.NewID, record.Verdict.Peers = id, r.peers
	if r.commitErr = r.dir.writeRepair(record); r.commitErr != nil {
		return r.commitErr
	}
	r.record, r.newID = record, id
	return nil
}

// rejoin sets the old files aside, and makes the directory that of a joining member. A later call finishes it if the
// process dies.
func (r *repairer) rejoin(cluster joinResponse) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	self, _ := findMember(cluster.Members, r.newID)
	r.record.Promote = self.Replaces != 0
	if r.record.Promote && self.Replaces != self.ID {
		r.record.Verdict.MayBeNew = false
	}
	if r.record.Verdict.MayBeNew {
		r.record.Repairs = nil // No disk has failed.
	}
	// A person has added the new member, perhaps after --force-new-cluster on a member that lacked writes.
	if self.Name == "" && r.damage.Harm != harmEmptied {
		r.record.Verdict.HasStrayWrites = true
	}
	if err := r.dir.writeRepair(r.record); err != nil {
		return err
	}
	aside, err := r.dir.setAside(r.record)
	if err != nil {
		return fmt.Errorf("member: cannot move the old files aside: %w; check the disk, or empty %s", err, r.cfg.Dir)
	}
	id := Identity{Name: r.cfg.Name, ClusterID: cluster.ClusterID, MemberID: r.newID, Routes: cluster.Routes, Joined: true}
	if err := r.dir.initialize(id, cluster, r.cfg.Version); err != nil {
		return err
	}
	r.cfg.Logger.Info("joining the cluster under a new ID", "member", FormatID(r.newID), "old_files", aside)
	return nil
}

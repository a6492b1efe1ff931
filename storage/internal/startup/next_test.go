package startup

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/datadir"
	"github.com/pebbledash/pebbledash/storage/internal/identity"
	"github.com/pebbledash/pebbledash/storage/internal/peerapi"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/peer"
	"github.com/pebbledash/pebbledash/storage/raftlog"
)

const (
	initial = "a=http://a:1,b=http://b:1,c=http://c:1"
	routes  = "etcd-prefix=/registry core=1 pods=2:/registry/pods,/registry/pods/"
	tenants = "etcd-prefix=/team core=1 pods=2:/team/pods,/team/pods/"
)

var (
	claim     = identity.NewClaim("a", nil, initial, "token")
	home      = identity.Home{Place: dataPlace, Log: walPlace, Token: claim.Token, Arrival: 2}
	dataPlace = identity.Place{Dir: "/var/lib/etcd/data", Mount: "/var/lib/etcd", Inside: "/data"}
	walPlace  = identity.Place{Dir: "/wal", Mount: "/wal", Inside: "/"}
	now       = time.Unix(1_800_000_000, 0)
	mark      = raftlog.Mark{Born: 1, Segment: 1, Offset: 100}
	errRead   = errors.New("input/output error")
)

func present[T any](v T) datadir.File[T] { return datadir.File[T]{Value: v, IsPresent: true} }

func endsAt(index uint64) group.Ends {
	return group.Ends{mvcc.CoreGroup: {Last: raftlog.Position{Index: index, Term: 2}, Term: 2}}
}

// healthy returns the situation of member a, which is whole, and has asked b and c, which have a leader.
func healthy() Situation {
	s := Situation{Intent: Intent{Claim: claim, Routes: routes, AutoRepair: true, NamesCluster: true}, Now: now, IsLocked: true, Exam: &datadir.Exam{HasLog: true, HasTakenPart: true, Ends: endsAt(10)}}
	s.Dir = datadir.Facts{
		Path: home.Dir + "/member", Home: home, Arrival: home.Arrival, HasStarted: true, Mark: present(mark), Origin: present(identity.EmptyOrigin()),
		Identity: identity.Identity{Name: "a", ClusterID: claim.Initial.ID, MemberID: claim.Self.ID, Routes: routes, Voters: claim.Initial.Members},
		Peers:    present(claim.OtherURLs()), Seen: present(map[uint64]raftlog.Mark{}),
	}
	cluster := identity.Cluster{ClusterID: claim.Initial.ID, Routes: routes, Origin: identity.EmptyOrigin()}
	voters := []uint64{}
	for _, m := range claim.Initial.Members {
		cluster.Members = append(cluster.Members, identity.Info{ID: m.ID, Name: m.Name, PeerURLs: m.PeerURLs, ClientURLs: m.PeerURLs, Home: home})
		voters = append(voters, m.ID)
	}
	for i, m := range cluster.Members[1:] {
		standing := &peerapi.Standing{ID: m.ID, HasLeader: true, Voters: voters, Mark: mark, Ends: endsAt(uint64(20 + i))}
		s.Peers = append(s.Peers, peerapi.Answer{URL: m.PeerURLs[0], Description: peerapi.Description{Cluster: cluster, Standing: standing}})
		s.Dir.Seen.Value[m.ID] = mark
	}
	return s
}

func recorded(harm datadir.Harm) func(*Situation) {
	return func(s *Situation) {
		s.Dir.Record.Verdict = &datadir.Verdict{Harm: harm, OldID: claim.Self.ID, Files: s.Dir.Stamp(), Token: claim.Token}
	}
}

func eachPeer(change func(*peerapi.Answer)) func(*Situation) {
	return func(s *Situation) {
		for i := range s.Peers {
			change(&s.Peers[i])
		}
	}
}

// onlyB changes the answer of b, which leaves c without a leader.
func onlyB(change func(*peerapi.Answer)) func(*Situation) {
	return func(s *Situation) {
		s.Peers[0].Standing.HasLeader = false
		s.Peers[1].Standing.HasLeader = false
		change(&s.Peers[0])
	}
}

func fails(err error) func(*peerapi.Answer) {
	return func(a *peerapi.Answer) { *a = peerapi.Answer{URL: a.URL, Err: err} }
}

func waits(isRolledBack bool) func(*peerapi.Answer) {
	return func(a *peerapi.Answer) {
		a.Members = nil
		a.Standing.Voters = nil
		a.Standing.HasLeader = false
		a.Standing.IsWaiting = true
		a.Standing.IsRolledBack = isRolledBack
		if !isRolledBack {
			a.Standing.Ends = nil
		}
	}
}

func logOf(owner uint64) func(*Situation) {
	return func(s *Situation) { s.Dir.Log = datadir.SeparateLog{Dir: "/wal", Exists: true, Owner: owner} }
}

// changes holds the words of the table. They are applied to the healthy situation from left to right.
var changes = map[string]func(*Situation){
	"unlocked":   func(s *Situation) { s.IsLocked = false },
	"unexamined": func(s *Situation) { s.Exam = nil },
	"unasked":    func(s *Situation) { s.Peers = nil },
	"refused":    func(s *Situation) { s.Refusal = errors.New("not now") },

	"--force": func(s *Situation) { s.Force = true },
	"--join":  func(s *Situation) { s.Join = true },
	"--auto-join": func(s *Situation) {
		s.Join = true
		s.AutoJoin = true
	},
	"--join=b,c": func(s *Situation) {
		s.Claim = identity.NewClaim("a", nil, "a=http://a:1", "token")
		s.Join = true
		s.JoinURLs = []string{"http://a:1", "http://b:1", "http://c:1"}
		s.NamesCluster = false
	},
	"only-itself": func(s *Situation) { s.JoinURLs = s.JoinURLs[:1] },
	"other-token": func(s *Situation) { s.Token = "other" },
	"other-name":  func(s *Situation) { s.Name = "d" },
	"b-foreign":   func(s *Situation) { s.Peers[0].ClusterID = 5 },
	"b-restored":  func(s *Situation) { s.Peers[0].Origin.Revision = 9 },
	"b-local":     func(s *Situation) { s.Peers[0].Members[0].PeerURLs = []string{"http://localhost:2380"} },
	"--no-repair": func(s *Situation) { s.AutoRepair = false },
	"--hold":      func(s *Situation) { s.HoldsLayout = true },
	"--new-token": func(s *Situation) { s.Claim = identity.NewClaim("a", nil, initial, "new") },
	"--no-prefix": func(s *Situation) {
		s.RoutesWith = func(p string) string { return strings.ReplaceAll(routes, "/registry", p) }
	},
	"--no-cluster": func(s *Situation) { s.NamesCluster = false },
	"--other-log":  func(s *Situation) { s.Dir.Home.Log.Dir = "/typo" },
	"--other-dir":  func(s *Situation) { s.Dir.Home.Dir = "/typo" },

	"exchanging":         func(s *Situation) { s.Dir.IsExchanging = true },
	"etcd":               func(s *Situation) { s.Dir.IsConverting = true },
	"moving":             func(s *Situation) { s.Dir.IsMoving = true },
	"flat":               func(s *Situation) { s.Dir.CanNest = true },
	"unreadable":         func(s *Situation) { s.Dir.Obstacle = errRead },
	"empty":              func(s *Situation) { s.Dir = datadir.Facts{Home: home, Record: s.Dir.Record} },
	"unmounted":          func(s *Situation) { s.Dir.Home.Mount = "/" },
	"host-folder":        func(s *Situation) { s.Dir.Home.Inside = "/mnt/disk/data" },
	"container":          func(s *Situation) { s.Dir.HidesMounts = true },
	"overdue":            func(s *Situation) { s.HasWaitedLong = true },
	"blank":              func(s *Situation) { s.Exam.HasTakenPart = false },
	"lost-log":           func(s *Situation) { s.Dir.Log = datadir.SeparateLog{Dir: "/wal"} },
	"log-in-container":   func(s *Situation) { s.Dir.Log.HidesMounts = true },
	"log-in-host-folder": func(s *Situation) { s.Dir.Home.Log.Inside = "/mnt/wal" },
	"tmpfs":              func(s *Situation) { s.Dir.Home.IsVolatile = true },
	"log-in-memory":      func(s *Situation) { s.Dir.Home.Log.IsVolatile = true },
	"leftover":           func(s *Situation) { s.Dir.Arrival-- },
	"no-wal-dir":         func(s *Situation) { s.Dir.Home.Log = identity.Place{} },
	"copied-log":         func(s *Situation) { s.Dir.Log.HasOriginal = true },
	"alone":              func(s *Situation) { s.Dir.Peers.Value = nil },
	"files-of-b":         func(s *Situation) { s.Dir.Identity.MemberID = claim.Initial.Members[1].ID },
	"own-log":            logOf(claim.Self.ID),
	"foreign-log":        logOf(7),
	"unowned-log":        logOf(0),
	"once-was-7":         func(s *Situation) { s.Dir.Record.FormerIDs = []uint64{7} },
	"bad-SEEN":           func(s *Situation) { s.Dir.Seen = datadir.File[map[uint64]raftlog.Mark]{Err: errRead} },
	"bad-ORIGIN":         func(s *Situation) { s.Dir.Origin = datadir.File[identity.Origin]{Err: errRead} },
	"bad-SYNCED":         func(s *Situation) { s.Dir.Mark = datadir.File[raftlog.Mark]{Err: errRead} },
	"RECOVER":            func(s *Situation) { s.Dir.Request = present(now) },
	"later":              func(s *Situation) { s.Now = now.Add(RequestLifetime) },
	"other-prefix":       func(s *Situation) { s.Dir.Identity.Routes = tenants },
	"restored": func(s *Situation) {
		s.Dir.Origin.Value = identity.Origin{Revision: 9}
		s.Exam.HasLog = false
	},
	"damaged": func(s *Situation) {
		s.Dir.Damage = errRead
		s.Exam = &datadir.Exam{Damage: &datadir.Verdict{Harm: datadir.Damaged}}
	},
	"mendable": func(s *Situation) {
		s.Exam.Mend = &raftlog.Mend{}
		s.Exam.Ends = endsAt(10)
	},
	"live-copy": func(s *Situation) { s.Exam.Mend.IsBehind = true },
	"copied-back": func(s *Situation) {
		record := s.Dir.Record
		s.Dir = healthy().Dir
		s.Dir.Record = record
		s.Dir.Mark.Value.Offset = 200
	},

	"said-damaged":     recorded(datadir.Damaged),
	"said-emptied":     recorded(datadir.Emptied),
	"said-rolled-back": recorded(datadir.RolledBack),
	"said-diverged":    recorded(datadir.Diverged),
	"said-salvaging":   recorded(datadir.Salvaging),
	"unstamped": func(s *Situation) {
		s.Dir.Record.Verdict.Files = nil
		s.Dir.Record.Verdict.Token = ""
	},
	"with-writes": func(s *Situation) { s.Dir.Record.Verdict.HasStrayWrites = true },
	"replacing":   func(s *Situation) { s.Dir.Record.NewID = 9 },
	"rejoined":    func(s *Situation) { s.Dir.Identity.MemberID = 9 },
	"resumed":     func(s *Situation) { s.Dir.Record.Floor = endsAt(21) },
	"thrice":      func(s *Situation) { s.Dir.Record.Repairs = []time.Time{now, now, now} },

	"electing":          onlyB(func(*peerapi.Answer) {}),
	"b-down":            onlyB(fails(peer.ErrNotSent)),
	"b-bad-certificate": onlyB(fails(errors.Join(peer.ErrNotSent, peer.ErrCertificate))),
	"b-emptied":         onlyB(waits(false)),
	"b-rolled-back":     onlyB(waits(true)),
	"c-reborn":          func(s *Situation) { s.Peers[1].Standing.Mark.Born++ },
	"all-down":          eachPeer(fails(peer.ErrNotSent)),
	"all-emptied":       eachPeer(emptiedPeer),
	"all-forget-log":    eachPeer(func(a *peerapi.Answer) { a.Members[0].Home.Log = identity.Place{} }),
	"all-permit": func(s *Situation) {
		s.Peers[0].Members[0].Home = s.Dir.Home
		s.Peers[0].Members[0].Home.IsPermitted = true
	},
	"b-cut-off": func(s *Situation) {
		s.Peers[0].Standing.HasLeader = false
		s.Peers[0].Members = slices.Clone(s.Peers[0].Members)
		s.Peers[0].Members[0].Home = home
	},
	"all-mount-unknown": eachPeer(func(a *peerapi.Answer) { a.Members[0].Home.Inside = "" }),
	"mount-unknown":     func(s *Situation) { s.Dir.Home.Inside = "" },
	"odd-name":          eachPeer(func(a *peerapi.Answer) { a.Members[0].Name = "a; b" }),
	"same-names":        eachPeer(func(a *peerapi.Answer) { a.Members[1].Name = "a" }),
	"all-rolled-back":   eachPeer(waits(true)),
	"all-older-release": eachPeer(func(a *peerapi.Answer) {
		a.Standing = nil
		a.Members[0].Home = identity.Home{}
	}),
	"all-behind":   eachPeer(func(a *peerapi.Answer) { a.Standing.Mark.Offset-- }),
	"all-restored": eachPeer(func(a *peerapi.Answer) { a.Origin = identity.Origin{Revision: 9} }),
	"all-other-IDs": eachPeer(func(a *peerapi.Answer) {
		a.ClusterID = 5
		a.Members[0].ID = 6
	}),
	"all-other-prefix": eachPeer(func(a *peerapi.Answer) { a.Routes = tenants }),
	"never-served":     eachPeer(func(a *peerapi.Answer) { a.Members[0].ClientURLs = nil }),
	"unlisted":         eachPeer(func(a *peerapi.Answer) { a.Members = a.Members[1:] }),
}

func situationOf(words string) Situation {
	s := healthy()
	for word := range strings.FieldsSeq(words) {
		changes[word](&s)
	}
	return s
}

func TestNext(t *testing.T) {
	for _, row := range []struct {
		situation string
		want      Action
		// detail is a part of the reason, or "forced", or "stray" for files that are kept for good.
		detail string
	}{
		{"", Open, ""},
		{"unlocked", Lock, ""},
		{"unexamined", Examine, ""},
		{"exchanging unreadable etcd", Exchange, ""},
		{"moving --hold unreadable", Nest, ""},
		{"flat", Nest, ""},
		{"flat --hold", Open, ""},
		{"etcd unlocked", Convert, ""},
		{"etcd unreadable unlocked", Refuse, "input/output"},
		{"other-prefix --no-prefix", Restart, ""},
		{"restored unasked", Ask, ""},
		{"restored", Open, ""},
		{"restored all-restored", Refuse, "was restored, so it cannot rejoin"},

		{"own-log", Open, ""},
		{"unowned-log copied-log", FinishLogMove, ""},
		{"unowned-log copied-log unlocked", Lock, ""},
		{"foreign-log copied-log", Refuse, "holds the raft log of member 7"},
		{"foreign-log unlocked", Refuse, "holds the raft log of member 7"},
		{"foreign-log once-was-7 damaged", Replace, ""},
		{"unowned-log", Open, ""},
		{"unowned-log damaged", Refuse, "an unknown member"},
		{"empty damaged foreign-log", Refuse, "holds the raft log of member 7"},
		{"empty damaged own-log", Replace, "stray"},
		{"empty damaged own-log --other-dir", Refuse, "check --data-dir"},
		{"damaged files-of-b", Refuse, "belongs to member b"},

		{"empty unasked", Ask, ""},
		{"empty all-down", Initialize, ""},
		{"empty never-served", Initialize, ""},
		{"empty never-served all-restored", Initialize, ""},
		{"empty --new-token", Initialize, ""},
		{"empty --new-token all-restored all-other-prefix", Initialize, ""},
		{"empty all-restored all-other-IDs", RecordRepair, ""},
		{"empty --force", Refuse, "--force-new-cluster"},
		{"empty unlisted", Refuse, "etcdctl member add a"},
		{"empty --join never-served", Initialize, ""},
		{"empty --join never-served all-other-prefix", Refuse, "--etcd-prefix"},
		{"empty --join never-served all-other-prefix --no-prefix", Initialize, ""},
		{"empty --join all-down", Refuse, "cannot reach"},
		{"empty --auto-join all-down", Wait, "start the other members"},
		{"empty --auto-join unlisted", Replace, ""},

		{"--join=b,c other-token", Open, ""},
		{"blank --join=b,c all-down", Clear, ""},
		{"empty --join=b,c unasked", Ask, ""},
		{"empty --join=b,c only-itself", Refuse, "never founds"},
		{"empty --join=b,c all-down", Wait, "not their client URLs"},
		{"empty --join=b,c all-emptied", Wait, "never founds"},
		{"empty --join=b,c unlisted", Replace, ""},
		{"empty --join=b,c unlisted --no-repair", Replace, ""},
		{"empty --join=b,c unlisted other-token", Refuse, "another --initial-cluster-token"},
		{"empty --join=b,c unlisted b-foreign", Wait, "different clusters"},
		{"empty --join=b,c unlisted b-restored", Wait, "different clusters"},
		{"empty --join=b,c unlisted b-local", Wait, "other machines cannot reach"},
		{"empty --join=b,c never-served", Initialize, ""},
		{"empty --join=b,c", RecordRepair, ""},
		{"empty --join=b,c other-name", Refuse, "has this member's peer URL"},
		{"empty --join=b,c unmounted", Refuse, "members repair a"},
		{"empty --join=b,c said-emptied --no-repair other-token", Refuse, "another --initial-cluster-token"},
		{"empty --join=b,c said-emptied replacing b-foreign", Wait, "different clusters"},

		{"empty", RecordRepair, ""},
		{"empty --other-dir", Refuse, "check --data-dir"},
		{"empty --other-dir no-wal-dir all-older-release", RecordRepair, ""},
		{"damaged lost-log all-older-release", Refuse, "check --wal-dir"},
		{"empty unmounted", Refuse, "members repair a"},
		{"empty unmounted all-permit", RecordRepair, ""},
		{"empty unmounted same-names", Refuse, "members repair " + identity.FormatID(claim.Self.ID)},
		{"empty unmounted --no-repair", Refuse, "etcdctl member remove"},
		{"empty tmpfs", Refuse, "members repair a"},
		{"empty tmpfs all-permit", RecordRepair, ""},
		{"empty tmpfs all-permit b-cut-off", RecordRepair, ""},
		{"empty host-folder all-permit --other-dir", Refuse, "an operator has permitted a repair of its data in"},
		{"empty unmounted odd-name", Refuse, "members repair " + identity.FormatID(claim.Self.ID)},
		{"empty mount-unknown", Refuse, "/proc/self/mountinfo"},
		{"empty host-folder all-mount-unknown", Refuse, "/proc/self/mountinfo"},
		{"empty host-folder", Refuse, "members repair a"},
		{"empty log-in-host-folder", Refuse, "check --wal-dir"},
		{"empty host-folder b-down", Refuse, "start the other members"},
		{"empty said-emptied all-down overdue", Wait, "no other member answers"},
		{"empty said-emptied all-down container", Wait, "no other member answers"},
		{"empty said-emptied all-down container overdue", Refuse, "mounted late"},
		{"empty said-emptied refused container overdue", Wait, "not now"},
		{"empty said-emptied refused b-emptied container", Wait, "the right volumes"},
		{"empty said-emptied all-emptied", Wait, "no member has data"},
		{"blank", Open, ""},
		{"blank --new-token", Clear, ""},
		{"blank --new-token --no-cluster", Open, ""},
		{"blank --new-token restored", Open, ""},
		{"blank --join", Open, ""},
		{"blank --join all-other-IDs", Clear, ""},
		{"--new-token", Open, ""},
		{"empty said-emptied", Replace, ""},
		{"empty said-emptied refused", Wait, "not now"},
		{"empty said-emptied refused electing", Wait, "not now"},
		{"empty said-emptied refused b-down", Wait, "start the other members"},
		{"empty said-emptied refused b-emptied", Wait, "--force-new-cluster"},
		{"empty said-emptied all-down", Wait, "no other member answers"},
		{"empty said-emptied --no-repair", Refuse, "--auto-repair"},
		{"empty said-emptied --no-repair --join never-served", Initialize, ""},
		{"empty said-emptied --new-token", Clear, ""},
		{"empty said-emptied copied-back", Open, ""},
		{"said-emptied with-writes --new-token all-down", Wait, "no other member answers"},
		{"said-emptied with-writes --force", Open, "forced"},

		{"said-damaged unexamined", Examine, ""},
		{"said-damaged", CancelRepair, ""},
		{"said-damaged replacing", Replace, ""},
		{"said-damaged replacing rejoined", Open, ""},
		{"damaged unasked", Ask, ""},
		{"damaged", Replace, ""},
		{"damaged --other-dir", Replace, ""},
		{"damaged host-folder", Replace, ""},
		{"damaged host-folder leftover", Refuse, "members repair a"},
		{"damaged lost-log", Replace, ""},
		{"damaged lost-log log-in-host-folder", Refuse, "members repair a"},
		{"damaged lost-log log-in-memory", Refuse, "members repair a"},
		{"damaged lost-log log-in-memory all-permit", Replace, ""},
		{"damaged own-log log-in-host-folder", Refuse, "members repair a"},
		{"damaged lost-log --other-log", Refuse, "check --wal-dir"},
		{"damaged lost-log no-wal-dir", Refuse, "check --wal-dir"},
		{"damaged mendable own-log --other-log", Replace, ""},
		{"damaged lost-log all-forget-log", Refuse, "check --wal-dir"},
		{"damaged lost-log log-in-container all-down overdue", Refuse, "mounted late"},
		{"damaged bad-SEEN", Replace, "stray"},
		{"damaged bad-ORIGIN", Replace, "stray"},
		{"damaged bad-SEEN never-served", Wait, "the last copy"},
		{"damaged all-behind", RecordRepair, ""},
		{"damaged thrice", Refuse, "the disk is probably failing"},
		{"damaged alone", Refuse, "salvage --in-place /var/lib/etcd/data"},
		{"damaged --force", Refuse, "salvage"},
		{"damaged mendable", Replace, ""},
		{"damaged mendable b-down", Mend, ""},
		{"damaged mendable alone", Mend, ""},
		{"damaged mendable alone --no-repair", Refuse, "salvage"},
		{"damaged mendable live-copy alone", Mend, ""},
		{"damaged mendable live-copy b-down refused", Wait, "start the other members"},
		{"damaged mendable live-copy all-rolled-back", Resume, ""},

		{"said-rolled-back", Replace, ""},
		{"said-rolled-back --other-dir", Replace, ""},
		{"said-rolled-back --other-dir b-rolled-back", Resume, ""},
		{"said-rolled-back host-folder b-rolled-back", Resume, ""},
		{"said-rolled-back --other-dir unmounted log-in-host-folder", Replace, ""},
		{"leftover said-rolled-back", Replace, ""},
		{"leftover said-rolled-back host-folder", Refuse, "members repair a"},
		{"leftover said-rolled-back host-folder b-rolled-back", Resume, ""},
		{"leftover said-rolled-back host-folder electing", Wait, "have no leader"},
		{"leftover said-rolled-back host-folder b-down overdue", Refuse, "start the other members"},
		{"said-rolled-back electing", Replace, ""},
		{"said-rolled-back unstamped", RecordRepair, ""},
		{"said-rolled-back bad-SYNCED", Replace, ""},
		{"said-rolled-back copied-back", Open, ""},
		{"said-rolled-back --force", Open, "forced"},
		{"said-rolled-back b-rolled-back", Resume, ""},
		{"said-rolled-back all-rolled-back", Resume, ""},
		{"said-rolled-back resumed", Open, ""},
		{"said-rolled-back refused b-down", Wait, "start the other members"},
		{"said-rolled-back refused b-emptied", Wait, "--force-new-cluster"},
		{"said-rolled-back refused b-rolled-back c-reborn", Wait, "--force-new-cluster"},
		{"said-rolled-back refused b-rolled-back bad-SEEN", Wait, "--force-new-cluster"},
		{"said-rolled-back refused b-rolled-back all-restored", Wait, "--force-new-cluster"},

		{"said-diverged", Refuse, "--force-new-cluster"},
		{"said-diverged copied-back", Open, ""},
		{"said-diverged empty", RecordRepair, ""},
		{"said-salvaging copied-back", Open, ""},
		{"said-salvaging --force", Refuse, "run it again"},
		{"said-salvaging unstamped empty all-down", Refuse, "run it again"},

		{"RECOVER unasked", Ask, ""},
		{"RECOVER", DropRequest, "has a leader"},
		{"RECOVER b-down", DropRequest, "can elect a leader"},
		{"RECOVER all-older-release", DropRequest, "does not say"},
		{"RECOVER said-rolled-back b-bad-certificate", Wait, "does not say"},
		{"RECOVER said-rolled-back b-bad-certificate later", DropRequest, "expired"},
		{"RECOVER all-down", Open, "forced"},
		{"RECOVER all-down later", DropRequest, "expired"},
	} {
		t.Run(row.situation, func(t *testing.T) {
			s := situationOf(row.situation)
			step := Next(s)
			require.Equal(t, row.want, step.Action, "%v", step.Reason)
			require.Equal(t, row.detail == "forced", step.IsForced)
			require.Equal(t, row.detail == "stray", step.Action == Replace && step.Verdict.HasStrayWrites)
			if step.Reason != nil {
				require.ErrorContains(t, step.Reason, row.detail)
				require.Equal(t, row.detail == "--force-new-cluster", strings.Contains(step.Reason.Error(), "--force-new-cluster"))
			}
			require.True(t, step.Report != nil || !strings.Contains(fmt.Sprint(step.Reason), "pebbledash members repair"))
			if step.Action == Initialize {
				require.Equal(t, s.Join || row.situation == "empty never-served all-restored", step.Identity.Joined)
			}
			if step.Action == Resume {
				require.Equal(t, endsAt(21), step.Floor)
			}
			require.Equal(t, situationOf(row.situation).Dir, s.Dir, "Next has changed its argument")
		})
	}
}

// A member of a restored cluster stops a young store only if both have the same token.
func TestJudgeLeftover(t *testing.T) {
	for situation, stops := range map[string]bool{
		"all-restored all-other-IDs": true, "all-restored all-other-IDs --new-token": false, "all-restored all-other-IDs all-older-release": false,
	} {
		s := situationOf(situation)
		own := Store{Claim: s.Claim, Identity: s.Dir.Identity, Origin: identity.EmptyOrigin(), HasWrites: true}
		require.Equal(t, stops, Judge(own, peerapi.Summons{Cluster: s.Peers[0].Cluster}) != nil, situation)
	}
}

// A restored cluster stops an empty store at the address of a member that it has not seen yet, and no other store.
func TestJudgeLeftOut(t *testing.T) {
	for name, row := range map[string]struct {
		change func(*Store, *peerapi.Summons)
		stops  bool
	}{
		"a new sole member":      {func(*Store, *peerapi.Summons) {}, true},
		"another token":          {func(_ *Store, s *peerapi.Summons) { s.Token = "other" }, false},
		"a member that is added": {func(_ *Store, s *peerapi.Summons) { s.Cluster.Members[0].Name = "" }, false},
		"an old store":           {func(own *Store, _ *peerapi.Summons) { own.Age = YieldAge }, true},
		"a leftover":             {func(_ *Store, s *peerapi.Summons) { s.HasLeader = false }, false},
		"a cluster":              {func(own *Store, _ *peerapi.Summons) { own.HasAlwaysBeenAlone = false }, false},
		"a restored store":       {func(own *Store, _ *peerapi.Summons) { own.Origin.Revision = 5 }, false},
	} {
		s := situationOf("all-restored all-other-IDs never-served")
		own := Store{Claim: s.Claim, Identity: s.Dir.Identity, Origin: identity.EmptyOrigin(), HasAlwaysBeenAlone: true, HasWrites: true}
		summons := peerapi.Summons{Cluster: s.Peers[0].Cluster, To: 6, Token: s.Token, HasLeader: true}
		row.change(&own, &summons)
		require.Equal(t, row.stops, Judge(own, summons) != nil, name)
	}
}

func TestCheckAbsent(t *testing.T) {
	for situation, waits := range map[string]bool{
		"b-down": true, "b-emptied": true, "b-emptied --new-token": false, "b-emptied restored": false, "b-bad-certificate": false,
	} {
		s := situationOf(situation)
		require.Equal(t, waits, CheckAbsent(Store{Claim: s.Claim, Origin: s.Dir.Origin.Value}, s.Peers[0], false) != nil, situation)
	}
}

package convert

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/pebbledash/pebbledash/storage/etcddir"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/peer"
	"github.com/pebbledash/pebbledash/storage/snapshot"
)

// The anonymous calls of this package. Their numbers and their JSON are part of the protocol between members.
// storage/internal/peerapi uses lower numbers.
const (
	// methodStatus asks for a [status].
	methodStatus byte = iota + 96
	// methodRead carries a [chunk], and asks for its bytes.
	methodRead
	// methodLog carries an index, and asks for the next entries of etcd's log.
	methodLog
)

const (
	statusTimeout = 5 * time.Second
	// etcdTimeout is how long a new member waits to learn whether a peer is etcd.
	etcdTimeout = time.Second
)

// status describes a member that has etcd's files.
type status struct {
	ClusterID uint64 `json:"cluster_id"`
	MemberID  uint64 `json:"member_id"`
	Name      string `json:"name"`
	// Routes holds the routes of the member's flags.
	Routes string `json:"routes"`
	// Formats is the level in which the member would write a build.
	Formats group.Formats `json:"formats"`
	// Last is the end of etcd's log.
	Last etcddir.Position `json:"last"`
	// Applied is the last index in etcd's database, and Members is the list at that index.
	Applied uint64            `json:"applied"`
	Members []snapshot.Member `json:"members"`
	// CanVote is false for a release that does not compare the members' data.
	CanVote bool `json:"can_vote"`
	Vote    vote `json:"vote"`
	// Build is the converted data that the member has on disk, or zero.
	Build    build `json:"build"`
	IsSealed bool  `json:"sealed"`
	// Left is the ID of the attempt that has given the directory to etcd, or 0. If it is set, no other field is.
	Left uint64 `json:"left"`
}

var errNotServing = errors.New("this member is converting its data from or to etcd")

// handler answers at the peer URLs. It admits and dials nobody, so the embedded Handler is never used.
type handler struct {
	peer.Handler
	folder Folder
	status func() status
}

// Admit implements peer.Handler.
func (handler) Admit(uint64) error { return errNotServing }

// Call implements peer.Handler.
func (h handler) Call(ctx context.Context, _ uint64, method byte, payload []byte) ([]byte, error) {
	switch method {
	case methodStatus:
		return json.Marshal(h.status())
	case methodRead:
		return h.folder.readChunk(h.status().Build, payload)
	case methodLog:
		var after uint64
		if err := json.Unmarshal(payload, &after); err != nil {
			return nil, err
		}
		return etcddir.ReadLog(ctx, h.folder.walDir(), after)
	}
	return nil, errNotServing
}

// listen answers other members until stop is called.
func (f Folder) listen(cfg *member.Config, current func() status) (stop func()) {
	t := peer.New(peer.Config{
		Handler: handler{folder: f, status: current}, Listeners: cfg.PeerListeners, Dial: cfg.Dial(), Clock: cfg.Clock,
	})
	var served sync.WaitGroup
	served.Go(func() { _ = t.Serve() }) // The others report a member that does not answer.
	return func() {
		t.Close()
		served.Wait()
	}
}

// An answer describes the process at another member's peer URLs.
type answer struct {
	status
	// label names the member in messages.
	label string
	asked snapshot.Member
	// err says why there is no status. Its text continues the label.
	err error
	// conversion is the ID of the build from which a running Pebbledash member began, or 0.
	conversion uint64
	// etcdCluster is the cluster ID of a running etcd, or 0.
	etcdCluster uint64
}

var (
	errRunsEtcd = errors.New("still runs etcd")
	errRunsUs   = errors.New("runs Pebbledash on other data (to take over that data, move this member's folder member/ away, " +
		"and set --initial-cluster-state=existing)")
)

// askOthers asks all members but self, at once.
func askOthers(ctx context.Context, cfg *member.Config, members []snapshot.Member, self uint64) []answer {
	others := slices.DeleteFunc(slices.Clone(members), func(m snapshot.Member) bool { return m.ID == self })
	answers := make([]answer, len(others))
	var asks sync.WaitGroup
	for i, m := range others {
		asks.Go(func() { answers[i] = ask(ctx, cfg, m) })
	}
	asks.Wait()
	return answers
}

func ask(ctx context.Context, cfg *member.Config, m snapshot.Member) answer {
	ctx, cancel := cfg.Dial().WithTimeout(ctx, max(statusTimeout, 2*cfg.Dial().Timeout), m.PeerURLs...)
	defer cancel()
	a := answer{asked: m, label: fmt.Sprintf("%s (%s)", cmp.Or(m.Name, member.FormatID(m.ID)), strings.Join(m.PeerURLs, ","))}
	// Ask for etcd first, because etcd logs each call that it does not understand.
	if i := slices.IndexFunc(m.PeerURLs, func(u string) bool { return peer.IsEtcd(ctx, u, cfg.Dial()) }); i >= 0 {
		a.etcdCluster, _ = peer.AskEtcd(ctx, m.PeerURLs[i], cfg.Dial(), "/members", "", new(any)) // The caller asks again.
		a.err = errRunsEtcd
		return a
	}
	switch reply, err := peer.Ask(ctx, m.PeerURLs, cfg.Dial(), methodStatus, nil); {
	case err == nil:
		a.err = json.Unmarshal(reply, &a.status)
	case peer.IsNotListening(err):
		a.err = errors.New("is not running")
	case errors.As(err, new(*peer.RemoteError)):
		a.conversion, _ = member.AskConversion(ctx, *cfg, m.PeerURLs) // The caller asks again.
		a.err = errRunsUs
		if member.IsOutOfService(ctx, *cfg, m.PeerURLs) {
			a.err = errors.New("runs Pebbledash, and has no leader")
		}
	default:
		a.err = fmt.Errorf("does not answer: %w", err)
	}
	return a
}

// IsServedByUs reports whether a member of a Pebbledash cluster answers at the peer URLs.
func IsServedByUs(ctx context.Context, urls []string, cfg peer.DialConfig) bool {
	ctx, cancel := cfg.WithTimeout(ctx, max(statusTimeout, 2*cfg.Timeout), urls...)
	defer cancel()
	_, err := peer.Ask(ctx, urls, cfg, methodStatus, nil)
	return errors.As(err, new(*peer.RemoteError))
}

// CheckNoEtcdPeer returns an error if a member that has never run would start beside members of etcd.
func CheckNoEtcdPeer(ctx context.Context, cfg *member.Config) error {
	ctx, cancel := cfg.Dial().WithTimeout(ctx, etcdTimeout, cfg.FirstPeers()...)
	defer cancel()
	asks, ctx := errgroup.WithContext(ctx)
	for _, u := range cfg.FirstPeers() {
		asks.Go(func() error {
			if !peer.IsEtcd(ctx, u, cfg.Dial()) {
				return nil
			}
			if len(cfg.JoinURLs) > 0 {
				return fmt.Errorf("--join needs peer URLs of Pebbledash, but %s is a client URL, or belongs to etcd: see the peer "+
					"URLs in etcdctl member list; etcd must be converted or migrated first", u)
			}
			return fmt.Errorf("the member at %s in --initial-cluster runs etcd, and Pebbledash cannot be in one cluster with "+
				"etcd: run etcd here too; then start Pebbledash on the data directories of all members, which converts "+
				"them, or use \"pebbledash migrate\"", u)
		})
	}
	return asks.Wait()
}

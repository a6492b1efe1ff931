package startup

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/datadir"
	"github.com/pebbledash/pebbledash/storage/internal/identity"
	"github.com/pebbledash/pebbledash/storage/internal/peerapi"
	"github.com/pebbledash/pebbledash/storage/route"
)

// Intent holds the flags that bear on a start.
type Intent struct {
	identity.Claim
	// Routes is the text of the route.Table that the flags describe.
	Routes string
	// RoutesWith returns Routes with another prefix. It is nil if --etcd-prefix is set.
	RoutesWith func(prefix string) string
	// AcceptsRoutes reports whether the flags describe the given routes too. It may be nil.
	AcceptsRoutes func(*route.Table) bool
	// NamesCluster is set if --initial-cluster was given, and does not come from discovery.
	NamesCluster bool
	// Force is --force-new-cluster.
	Force bool
	// AutoRepair and AutoJoin are the flags of these names.
	AutoRepair, AutoJoin bool
	// HoldsLayout keeps a flat directory flat.
	HoldsLayout bool
}

// RoutesFor returns the routes that the flags describe for a store with the given ones.
func (in *Intent) RoutesFor(stored string) string {
	if in.accepts(stored) {
		return stored
	}
	if table, err := route.Decode(stored); err == nil && in.RoutesWith != nil && stored != in.Routes {
		return cmp.Or(in.RoutesWith(table.EtcdPrefix()), in.Routes)
	}
	return in.Routes
}

func (in *Intent) accepts(routes string) bool {
	table, err := route.Decode(routes)
	return err == nil && routes != "" && in.AcceptsRoutes != nil && in.AcceptsRoutes(table)
}

// A Situation is all that a decision depends on.
type Situation struct {
	Intent
	Dir datadir.Facts
	Now time.Time
	// IsLocked is set once this process has the directory's lock.
	IsLocked bool
	// Exam is nil until the step Examine has read the files.
	Exam *datadir.Exam
	// Peers is nil until the step Ask has asked them.
	Peers peerapi.Answers
	// Summoners holds the peer URLs of members that have called this one.
	Summoners []string
	// Refusal is the cluster's answer to the step Replace, since the last Ask.
	Refusal error
	// HasWaitedLong is set MountTimeouts after the first Wait.
	HasWaitedLong bool
}

// An Action is a kind of step.
type Action string

// The actions.
const (
	// Refuse ends the start with Step.Reason.
	Refuse Action = "refuse"
	// Wait pauses, because of Step.Reason. Afterwards the peers must be asked again.
	Wait Action = "wait"
	// Restart ends the process, which has set itself up for other routes.
	Restart Action = "restart"
	// Open starts the member on its files.
	Open Action = "open"

	// Exchange finishes an exchange of files with etcd.
	Exchange Action = "exchange"
	// Convert converts from or to etcd's files.
	Convert Action = "convert"
	// Nest moves the files into member/.
	Nest Action = "nest"

	// Lock creates and locks the directory.
	Lock Action = "lock"
	// FinishLogMove deletes the raft log in raft/, of which --wal-dir has an exact copy.
	FinishLogMove Action = "finish log move"
	// Examine reads the files.
	Examine Action = "examine"
	// Ask asks the members at Step.URLs about their cluster.
	Ask Action = "ask"

	// Initialize makes an empty directory that of Step.Identity in Step.Cluster.
	Initialize Action = "initialize"
	// DropRequest deletes the request of "members recover", because of Step.Reason.
	DropRequest Action = "drop request"
	// RecordRepair stores Step.Verdict in the file REPAIR.
	RecordRepair Action = "record repair"
	// CancelRepair withdraws a verdict of damage.
	CancelRepair Action = "cancel repair"
	// Clear sets aside a store that has never served, and withdraws its verdict.
	Clear Action = "clear"
	// Mend keeps a copy of the files, and writes the raft log anew.
	Mend Action = "mend"
	// Resume keeps a copy of rolled-back files, and allows them to be opened with Step.Floor.
	Resume Action = "resume"
	// Replace asks the running members for a new place, and sets the files aside if they agree.
	Replace Action = "replace"
)

// A Step is an action with its arguments.
type Step struct {
	Action Action
	Reason error
	// Verdict says why the member cannot run on its files. It is nil if the member can, or if that is not known yet.
	Verdict  *datadir.Verdict
	URLs     []string
	Identity identity.Identity
	Cluster  identity.Cluster
	// Floor holds the best log of each group among all voters.
	Floor group.Ends
	// Report, if it is set with Refuse, must reach the running members, so that an operator can permit the repair.
	Report *peerapi.PlaceReport
	// IsForced makes Open remove all other members.
	IsForced bool
}

func refuse(reason error) Step { return Step{Action: Refuse, Reason: reason} }

func refusef(format string, args ...any) Step { return refuse(fmt.Errorf(format, args...)) }

// peerURLs returns every known peer URL of the other members.
func (s *Situation) peerURLs(more ...string) []string {
	all := slices.Concat(more, s.Summoners, s.Dir.Peers.Value, s.OtherURLs(), s.Dir.Identity.FounderURLs())
	if !s.Dir.HasIdentity() {
		all = append(all, s.JoinURLs...)
	}
	slices.Sort(all)
	return slices.DeleteFunc(slices.Compact(all), func(u string) bool { return slices.Contains(s.URLs, u) })
}

// isAlone reports whether the directory belongs to the only member of a cluster. The flags may name former members.
func (s *Situation) isAlone() bool {
	return (s.Dir.Peers.IsPresent && len(s.Dir.Peers.Value) == 0) || len(s.peerURLs()) == 0
}

package membership

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/identity"
	"github.com/pebbledash/pebbledash/storage/internal/peerapi"
)

// ErrCannotPermit is wrapped by each error of [Permits.Permit] that a retry does not cure.
var ErrCannotPermit = errors.New("cannot permit a repair")

// maxReportBytes bounds a [peerapi.PlaceReport].
const maxReportBytes = 32 << 10

// Permits serves "pebbledash members repair". A member that refuses its repair at an unknown place tells the running members
// that place before it exits. They keep it in memory only: the caller is anonymous, and repeats it at each start.
type Permits struct {
	reconfig *Reconfig

	mu sync.Mutex // guards reports; no other lock is taken while it is held
	// reports holds the last report of each member that has not connected since.
	reports map[uint64]receivedReport
}

type receivedReport struct {
	home identity.Home
	at   time.Time
}

// NewPermits returns a Permits that knows of no refusal.
func NewPermits(reconfig *Reconfig) *Permits {
	return &Permits{reconfig: reconfig, reports: map[uint64]receivedReport{}}
}

// ServeReport notes where a member has refused to start.
func (p *Permits) ServeReport(payload []byte) ([]byte, error) {
	var report peerapi.PlaceReport
	if len(payload) > maxReportBytes || json.Unmarshal(payload, &report) != nil {
		return nil, errors.New("member: received a malformed report of a place")
	}
	if _, isListed := identity.Find(p.reconfig.roster.List(), report.ID); !isListed {
		return nil, peerapi.ErrMemberNotFound
	}
	now := p.reconfig.env.Clock.Now()
	p.mu.Lock()
	defer p.mu.Unlock()
	p.reports[report.ID] = receivedReport{report.Home, now}
	return peerapi.Encode(nil), nil
}

// Forget drops the report of a member that runs again.
func (p *Permits) Forget(id uint64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.reports, id)
}

// ServeReports returns the reports that this member has received.
func (p *Permits) ServeReports() []byte { return peerapi.Encode(p.localReports()) }

func (p *Permits) localReports() (all []peerapi.PlaceReport) {
	now := p.reconfig.env.Clock.Now()
	p.mu.Lock()
	defer p.mu.Unlock()
	for id, r := range p.reports {
		all = append(all, peerapi.PlaceReport{ID: id, Home: r.home, Age: now.Sub(r.at)})
	}
	return all
}

func (p *Permits) isConnected(id uint64) bool {
	peers := p.reconfig.network.Peers()
	return peers != nil && peers.HasConnection(id)
}

// newestReport asks the connected members too, because this one may have been down at the time of the refusal.
func (p *Permits) newestReport(ctx context.Context, id uint64) (newest peerapi.PlaceReport, found bool) {
	rc := p.reconfig
	all := p.localReports()
	for _, m := range rc.roster.List() {
		if !p.isConnected(m.ID) {
			continue
		}
		callCtx, cancel := context.WithTimeout(ctx, rc.env.ElectionTimeout())
		reply, err := rc.network.Peers().Call(callCtx, m.ID, peerapi.MethodPlaceReports, nil)
		cancel()
		var more []peerapi.PlaceReport
		if err == nil && json.Unmarshal(reply, &more) == nil {
			all = append(all, more...)
		}
	}
	for _, r := range all {
		if r.ID == id && (!found || r.Age < newest.Age) {
			newest = r
			found = true
		}
	}
	return newest, found
}

// A Permit describes the repair that an operator allows.
type Permit struct {
	ID   uint64
	Name string
	// OldPlace and NewPlace have one line for each directory.
	OldPlace, NewPlace []string
	// IsVolatile is set if a part of the new place ends with a container, a pod or a reboot.
	IsVolatile bool
	// Age is the time since the member has refused to start there.
	Age time.Duration
}

// Permit makes the place where a member has last refused to start its home. The member's name may also be its ID.
func (p *Permits) Permit(ctx context.Context, name string, isDryRun bool) (Permit, error) {
	rc := p.reconfig
	members, err := rc.LinearizableMembers(ctx)
	if err != nil {
		return Permit{}, err
	}
	m, err := findByName(members, name)
	if err != nil {
		return Permit{}, err
	}
	if m.ID == rc.env.ID.MemberID || p.isConnected(m.ID) {
		return Permit{}, fmt.Errorf("%w: member %s is running on its files; if that is the wrong process, stop it first",
			ErrCannotPermit, m.Name)
	}
	report, found := p.newestReport(ctx, m.ID)
	if !found {
		return Permit{}, fmt.Errorf("%w: no running member knows that %s has refused to start at a new place; start it "+
			"there, and run this command when its error asks for it", ErrCannotPermit, m.Name)
	}
	home := identity.Home{Place: report.Home.Place, Log: report.Home.Log, Token: m.Home.Token, Arrival: m.Home.Arrival, IsPermitted: true}
	permit := Permit{
		ID: m.ID, Name: m.Name, OldPlace: m.Home.Describe(), NewPlace: home.Describe(),
		IsVolatile: home.IsVolatile || home.Log.IsVolatile, Age: report.Age,
	}
	if isDryRun {
		return permit, nil
	}
	m.Home = home
	if _, err := rc.Request(ctx, Change{Kind: group.UpdateMember, Info: m, Publish: true}); err != nil {
		return Permit{}, err
	}
	rc.env.Logger.Warn("an operator has permitted the repair of a member at a new place", "name", m.Name, "old", permit.OldPlace, "new", permit.NewPlace)
	return permit, nil
}

func findByName(members []identity.Info, name string) (identity.Info, error) {
	var matches []identity.Info
	for _, m := range members {
		if identity.FormatID(m.ID) == name {
			return m, nil
		}
		if m.Name == name {
			matches = append(matches, m)
		}
	}
	if len(matches) != 1 {
		return identity.Info{}, fmt.Errorf("%w: %d members have the name %q; give a name or an ID from etcdctl member list",
			ErrCannotPermit, len(matches), name)
	}
	return matches[0], nil
}

package refusals

import (
	"errors"
	"flag"
	"fmt"
	"net/http"
	"os"
	"slices"
	"strconv"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/seeds"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

var numDraws = flag.Int("draws", 6, "number of random configurations")

// A phase is a state of the running programs.
type phase string

const (
	withoutUsers phase = "without users"
	withUsers    phase = "with users"
	damagedList  phase = "with a damaged revocation list"
)

// outcome is a kind of cell on which both programs agree.
type outcome struct {
	phase      phase
	route      route
	isAdmitted bool
}

// tally counts outcomes across the draws.
type tally struct {
	// mu guards counts.
	mu     sync.Mutex
	counts map[outcome]int
}

func (y *tally) add(o outcome) {
	y.mu.Lock()
	defer y.mu.Unlock()
	y.counts[o]++
}

func TestBesideEtcd(t *testing.T) {
	ours := server.PebbledashOnly(t).Path
	etcd := server.Peer(t, "etcd").Path
	run := func(t *testing.T, seed uint64, takesAll bool, all *tally) {
		t.Helper()
		files := newPKI(t)
		c := &comparison{t: t, files: files, draw: newDraw(seed, takesAll, files), tally: all}
		t.Cleanup(func() {
			if t.Failed() {
				t.Logf("listeners: %v\nsettings: %v, in a file: %v", c.draw.listeners, c.draw.settings, c.draw.usesFile)
				t.Logf("to repeat: PEBBLEDASH_SEED=%d go test ./cmd/pebbledash/e2e/refusals -draws 1 -run %s", seed, t.Name())
			}
		})
		c.run(ours, etcd)
	}
	t.Run("all", func(t *testing.T) {
		t.Parallel()
		all := &tally{counts: map[outcome]int{}}
		run(t, 0, true, all)
		// This draw is fixed, and shows that each route can tell the admitted from the refused.
		for ph, routes := range map[phase][]route{withoutUsers: allRoutes, withUsers: keyRoutes} {
			for _, r := range routes {
				require.Positive(t, all.counts[outcome{ph, r, false}], "%s, %s: nobody was refused", r, ph)
				if r != viaOtherPage && (r != viaPeers || ph == withoutUsers) {
					require.Positive(t, all.counts[outcome{ph, r, true}], "%s, %s: nobody was admitted", r, ph)
				}
			}
		}
		require.Positive(t, all.counts[outcome{damagedList, viaGRPC, false}])
	})
	first := seeds.First()
	for seed := first; seed < first+uint64(*numDraws); seed++ {
		t.Run(strconv.FormatUint(seed, 10), func(t *testing.T) {
			t.Parallel()
			run(t, seed, false, &tally{counts: map[outcome]int{}})
		})
	}
}

// A comparison runs one draw.
type comparison struct {
	t          *testing.T
	files      *pki
	draw       *draw
	tally      *tally
	ours, etcd *program
}

func (c *comparison) run(ours, etcd string) {
	t := c.t
	var err error
	if c.ours, err = start(t, ours, false, c.draw); err != nil {
		require.True(t, c.draw.isAmbiguous, "%v", err)
		require.ErrorContains(t, err, "etcd would", "the error must say why")
		return
	}
	c.etcd, err = start(t, etcd, true, c.draw)
	require.NoError(t, err)

	admitted := c.compare(withoutUsers, allRoutes)
	if i := slices.IndexFunc(admitted, func(at cell) bool { return at.route == viaGRPC }); i >= 0 {
		c.ours.enableUsers(t, admitted[i])
		c.etcd.enableUsers(t, admitted[i])
		c.compare(withUsers, keyRoutes)
	}
	if c.draw.value("client-crl-file")+c.draw.value("peer-crl-file") != "" {
		require.NoError(t, os.WriteFile(c.files.path("revoked.crl"), []byte("damaged"), 0o600))
		c.compare(damagedList, []route{viaGRPC, viaPeers})
	}
}

// cells returns the attempts that differ from each other.
func (c *comparison) cells(ph phase, routes []route) (all []cell) {
	for _, l := range c.draw.listeners {
		for _, who := range c.files.callers {
			if (who.cert != nil && !l.hasTLS()) || (who.user != "" && ph == withoutUsers) {
				continue
			}
			for _, r := range routes {
				if (r == viaPeers) == (l.role == peers) && (who.triesAll || r == viaMetrics || slices.Contains(keyRoutes, r)) {
					all = append(all, cell{who, l, r})
				}
			}
		}
	}
	return all
}

// compare tries the cells at both programs, and returns those that both admit.
func (c *comparison) compare(ph phase, routes []route) (admitted []cell) {
	var numAgreed int
	for _, at := range c.cells(ph, routes) {
		var ourErr, etcdErr error
		var problem string
		// On a busy machine a handshake can time out. A real difference stays.
		for range 3 {
			ourErr = c.ours.try(c.t, at)
			etcdErr = c.etcd.try(c.t, at)
			if problem = c.judge(ph, at, ourErr, etcdErr); problem == "" {
				break
			}
		}
		if problem != "" {
			c.t.Errorf("%v, %s: %s", at, ph, problem)
		} else if (ourErr == nil) == (etcdErr == nil) {
			numAgreed++
			c.tally.add(outcome{ph, at.route, ourErr == nil})
		}
		if ourErr == nil && etcdErr == nil {
			admitted = append(admitted, at)
		}
	}
	c.t.Logf("%s: both admit %d cells, and refuse %d", ph, len(admitted), numAgreed-len(admitted))
	return admitted
}

// judge returns "" unless Pebbledash's answer is wrong.
func (c *comparison) judge(ph phase, at cell, ourErr, etcdErr error) string {
	switch {
	case ourErr == nil && etcdErr != nil && !c.isAdmittedElsewhere(at, etcdErr):
		return fmt.Sprintf("Pebbledash admits whom etcd refuses (%v)", etcdErr)
	case ourErr != nil && etcdErr == nil && !c.isStricterOnPurpose(ph, at):
		return fmt.Sprintf("Pebbledash refuses whom etcd admits (%v)", ourErr)
	}
	return ""
}

// isAdmittedElsewhere reports whether etcd merely lacks the route, and gives the caller the same at a client URL.
func (c *comparison) isAdmittedElsewhere(at cell, etcdErr error) bool {
	switch {
	case at.route.isJSON() && errors.Is(etcdErr, statusError(http.StatusServiceUnavailable)):
		at.route = viaGRPC // etcd has admitted the caller, and then refused its own certificate.
	case at.listener.role == metrics && (at.route == viaVars || at.route == viaProfiles):
	case at.listener.role == metrics && at.caller.name == elsewhere: // etcd checks a client's address only at a metrics URL.
	default:
		return false
	}
	return c.draw.has(func(l listener) bool {
		return (l.role == clients || l.role == onlyWeb) && c.etcd.try(c.t, cell{at.caller, l, at.route}) == nil
	})
}

// isStricterOnPurpose reports whether docs/compatibility.md lists the refusal.
func (c *comparison) isStricterOnPurpose(ph phase, at cell) bool {
	d := c.draw
	needsCert := d.value("trusted-ca-file") != "" && !d.has(func(l listener) bool { return l.role == clients && !l.hasTLS() })
	switch {
	case at.route.isJSON() && needsCert && !at.listener.hasTLS():
		return true
	case at.route == viaNamedPage, at.route == viaOtherPage:
		return d.value("cors") == ""
	}
	// The peer port refuses the certificates of users.
	return at.route == viaPeers && ph != withoutUsers
}

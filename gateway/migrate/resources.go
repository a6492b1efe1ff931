package migrate

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/pebbledash/pebbledash/storage/route"
)

// A Resource is a Kubernetes resource that is copied by itself.
type Resource struct {
	// Name is its name in kube-apiserver's --etcd-servers-overrides, such as "/nodes".
	Name string
	// Prefix begins its keys, such as "/registry/minions/".
	Prefix string
	// URLs are those of the cluster that has it. They are unset with Config.OnlyResources.
	URLs []string
}

func (cfg Config) resourcePrefixes() (all []string) {
	for _, r := range cfg.Resources {
		all = append(all, r.Prefix)
	}
	return all
}

// copies reports whether a key of the source is copied.
func (cfg Config) copies(key []byte) bool {
	return !cfg.OnlyResources || slices.ContainsFunc(cfg.Resources, func(r Resource) bool { return strings.HasPrefix(string(key), r.Prefix) })
}

// openMovers returns a mover for each resource. Those whose moves are not finished are ready to write.
func (m *migration) openMovers(ctx context.Context) (all, unfinished []*mover, err error) {
	if err := m.checkSourceURLs(ctx); err != nil {
		return nil, nil, err
	}
	// Check all resources before the first write, so that a refusal changes nothing.
	for _, r := range m.cfg.Resources {
		mv := newMover(m, r)
		if err := mv.inspect(ctx); err != nil {
			return nil, nil, err
		}
		all = append(all, mv)
		if mv.note.FinalRevision == 0 {
			unfinished = append(unfinished, mv)
		}
		// A command that resumes a merge may name other URLs than the one that has checked the overrides.
		if mv.noteRevision <= m.cfg.mergedAt && !m.cfg.session.hasCheckedOverrides {
			if err := m.checkResource(ctx, m, r, m.users.have.GetEnabled()); err != nil {
				return nil, nil, err
			}
		}
	}
	for _, mv := range unfinished {
		if err := mv.begin(ctx); err != nil {
			return nil, nil, err
		}
	}
	return all, unfinished, nil
}

// checkResource returns an error if a resource must not be copied from the source of holder, which may be m. hasUsers is set if
// the destination will demand a login.
func (m *migration) checkResource(ctx context.Context, holder *migration, r Resource, hasUsers bool) error {
	dst, err := m.dst.head(ctx)
	if err != nil {
		return fmt.Errorf("destination: %w", err)
	}
	if dst.ClusterId == holder.source.ClusterId {
		return errSameCluster
	}
	login, errLogin := holder.src.authVersion(ctx)
	held, errHeld := holder.src.count(ctx, []byte(r.Prefix), route.PathEnd([]byte(r.Prefix)))
	inMain, errMain := m.src.count(ctx, []byte(r.Prefix), route.PathEnd([]byte(r.Prefix)))
	markers, errMarker := m.src.count(ctx, []byte(m.cfg.EtcdPrefix.Join(route.MarkerPath)), nil)
	// A resource without keys is most likely in another etcd. Only events vanish by themselves.
	mayBeEmpty := m.cfg.session.isForced || (r.Name == "/events" && inMain == 0 && markers > 0)
	switch err := cmp.Or(errLogin, errHeld, errMain, errMarker); {
	case err != nil:
		return fmt.Errorf("source: %w", err)
	case held == 0 && !mayBeEmpty:
		return fmt.Errorf("%s has no keys below %s; check this URL, and give the command kube-apiserver's --etcd-prefix; "+
			"if the resource has no objects, name it only to \"migrate finish --force\"", holder.url, r.Prefix)
	case login.isEnabled && !hasUsers && !m.cfg.AllowsOpenDestination:
		return fmt.Errorf("%s demands a login, but the copy of %s would not; "+
			"enable authentication at the destination (in a merge: at --from), or set --allow-open-destination", holder.url, r.Prefix)
	}
	return m.checkDestinationClosed(ctx, holder.cfg.From.only(holder.url))
}

// followResources copies the resources, and then their changes, until an error occurs.
func (m *migration) followResources(ctx context.Context) error {
	_, movers, err := m.openMovers(ctx)
	if err != nil {
		return err
	}
	if len(movers) == 0 {
		prefix := m.cfg.Resources[0].Prefix
		return fmt.Errorf("%w for %s; to move it again, %s", ErrFinished, prefix, startOverAdvice(prefix))
	}
	close(m.begun)
	// The keys are read after the watch has begun. So its changes may repeat what was read, but they miss nothing.
	if err := m.refreshHead(ctx); err != nil {
		return err
	}
	if err := m.watchFrom(ctx, m.head+1); err != nil {
		return fmt.Errorf("source: %w", err)
	}
	for _, mv := range movers {
		if err := mv.copyAll(ctx); err != nil {
			return err
		}
	}
	ticker := m.cfg.Clock.NewTicker(pollInterval)
	defer ticker.Stop()
	for err == nil {
		if err = m.moveWatched(ctx, movers); err != nil {
			break
		}
		// Few transactions disturb the destination's clients less, and nobody reads the copy yet.
		select {
		case <-ticker.C():
			err = m.refreshHead(ctx)
			for i := 0; i < len(movers) && err == nil; i++ {
				err = movers[i].checkOwner(ctx)
			}
		case <-ctx.Done():
			err = ctx.Err()
		}
	}
	if isContradiction(err) {
		return errOtherSource // The next attempt compares all keys.
	}
	return err
}

func (m *migration) refreshHead(ctx context.Context) error {
	head, err := m.src.head(ctx)
	if err != nil {
		return fmt.Errorf("source: %w", err)
	}
	m.head = head.Revision
	return nil
}

// moveWatched writes the changes that the spool holds.
func (m *migration) moveWatched(ctx context.Context, movers []*mover) error {
	for {
		r, _, err := m.spool.take()
		if err != nil {
			return err
		}
		m.head = max(m.head, r.GetHeader().GetRevision())
		for _, mv := range movers {
			for _, e := range r.GetEvents() {
				if err == nil && strings.HasPrefix(string(e.Kv.Key), mv.Prefix) {
					err = mv.add(ctx, e)
				}
			}
			if err == nil && r == nil && len(mv.pending) > 0 {
				err = mv.flush(ctx)
			}
		}
		if err != nil {
			return err
		}
		if r == nil {
			m.cfg.Report(Progress{Phase: InStep, Revision: m.head, SourceRevision: m.head})
			return nil
		}
	}
}

// finishResources makes the destination's keys of the resources equal to the source's, and ends their moves. It may be repeated.
func finishResources(ctx context.Context, cfg Config) (done FinishResult, err error) {
	err = withRetries(ctx, cfg, func(ctx context.Context, m *migration) error {
		all, unfinished, err := m.openMovers(ctx)
		if err == nil {
			err = m.finishMoves(ctx, unfinished)
		}
		done = FinishResult{}
		for _, mv := range all {
			if err != nil {
				break
			}
			// A client may have written to the source since the last check.
			var lost int64
			lost, err = mv.countLost(ctx)
			done.LostRevisions += lost
			done.Resources = append(done.Resources, mv.note)
		}
		return err
	})
	return done, err
}

func (m *migration) finishMoves(ctx context.Context, movers []*mover) error {
	guard := &writeGuard{force: m.cfg.session.isForced}
	if err := guard.check(ctx, m); err != nil {
		return err
	}
	for _, mv := range movers {
		if err := mv.copyAll(ctx); err != nil {
			return err
		}
	}
	// With force, the writes during the copy count as lost.
	if !guard.force {
		if err := guard.check(ctx, m); err != nil {
			return err
		}
	}
	m.head = max(m.head, guard.head)
	for _, mv := range movers {
		if err := mv.end(ctx, guard.head); err != nil {
			return err
		}
	}
	return nil
}

// countLost returns the number of revisions in which clients have written the resource at the source after its move. If those cannot
// be examined, it returns the least number of keys that they have changed.
func (mv *mover) countLost(ctx context.Context) (int64, error) {
	m := mv.m
	final := mv.note.FinalRevision
	m.cfg.Resources = []Resource{mv.Resource}
	w, err := m.writesAfter(ctx, final)
	if err == nil && w.head < final {
		return 0, fmt.Errorf("%s was moved at revision %d of %s, which is now at %d, and so was restored or emptied; to move it again, %s",
			mv.Prefix, final, m.url, w.head, startOverAdvice(mv.Prefix))
	}
	if !errors.Is(err, errWatchCompacted) && !errors.Is(err, errFarBehind) {
		return w.count, err
	}
	var written, unchanged int64
	request := &pb.RangeRequest{Key: []byte(mv.Prefix), RangeEnd: route.PathEnd([]byte(mv.Prefix)), KeysOnly: true, Limit: namesPerPage}
	err = m.src.eachPage(ctx, request, func(page *pb.RangeResponse) error {
		for _, kv := range page.Kvs {
			if kv.ModRevision > final {
				written++
			} else {
				unchanged++
			}
		}
		return nil
	})
	// Only a client removes a key that has no lease.
	return max(written, mv.note.UnleasedKeys-unchanged), err
}

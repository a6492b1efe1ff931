package convert

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/pebbledash/pebbledash/storage/etcddir"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/snapshot"
)

// converter holds the state of one member's conversion.
type converter struct {
	folder Folder
	cfg    Config
	etcd   *etcddir.Dir
	self   status
	// published is the copy of self that other members see.
	published atomic.Pointer[status]
	// newest is the status with the newest list of members so far. This member's own list may be outdated.
	newest status
}

// A waitError says what the conversion waits for.
type waitError struct{ error }

func waitFor(format string, args ...any) error { return waitError{fmt.Errorf(format, args...)} }

func (f Folder) convert(ctx context.Context, cfg Config, dir *etcddir.Dir) error {
	c := &converter{folder: f, cfg: cfg, etcd: dir}
	err := c.load()
	if err == nil {
		defer f.listen(&cfg.Member, func() status { return *c.published.Load() })()
		err = c.decide(ctx)
	}
	switch {
	case err != nil && f.isSealed():
		return fmt.Errorf("cannot finish the conversion of etcd's data: %w", err)
	case err != nil:
		return errors.Join(fmt.Errorf("cannot convert etcd's data, which is unchanged: %w", err), f.discard(convertingName))
	}
	if err := f.commit(convertingName, convertedName, f.installOurs); err != nil {
		return err
	}
	cfg.Member.Logger.Info("converted etcd's data", "revision", c.self.Build.Revision, "old_files", f.path(member.StrayName))
	if len(c.newest.Members) > 1 {
		// Let the others see the seal. Otherwise they must wait until this member has started.
		_, _ = pause(ctx, cfg.Member.Clock), pause(ctx, cfg.Member.Clock)
	}
	return nil
}

func (c *converter) load() error {
	f, cluster := c.folder, c.etcd.Cluster
	// A new cluster has no version, or 3.0.0 until all its members have met.
	if cluster.Version != "" && cluster.Version != "3.0.0" {
		if err := etcddir.CheckVersion(cluster.Version); err != nil {
			return err
		}
	}
	c.self = status{
		ClusterID: c.etcd.ClusterID, MemberID: c.etcd.MemberID, Name: c.cfg.Member.Name, Routes: c.cfg.Member.Routes.String(),
		Last: c.etcd.Last(), Applied: cluster.Index, Members: cluster.Members, IsSealed: f.isSealed(), Formats: group.NewestFormats,
	}
	if c.cfg.Member.ForceNewCluster {
		c.self.Members = []snapshot.Member{{ID: c.self.MemberID, PeerURLs: c.cfg.Member.PeerURLs}}
	}
	c.newest = c.self
	defer c.publish()
	if !c.self.IsSealed {
		return f.discard(convertingName) // etcd may have run since.
	}
	if err := readJSON(f.path(convertingName, planName), &c.self.Build); !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return nil
}

func (c *converter) publish() { c.published.Store(new(c.self)) }

// decide returns nil once all members have the same build, and are sealed.
func (c *converter) decide(ctx context.Context) error {
	waits := reminder{cfg: c.cfg}
	for {
		isDecided, err := c.advance(ctx)
		if errors.As(err, new(waitError)) {
			if waits.isDue(err.Error()) {
				c.cfg.Member.Logger.Warn("waiting to convert etcd's data", "reason", err, "etcd_can_start", !c.self.IsSealed,
					"remedy", "start Pebbledash in place of etcd on all members; it cannot serve beside etcd; "+
						"to keep etcd running meanwhile, put it back and use \"pebbledash migrate\"")
			}
			err = pause(ctx, c.cfg.Member.Clock)
		}
		if isDecided || err != nil {
			return err
		}
	}
}

// advance asks the other members, and takes at most one step.
func (c *converter) advance(ctx context.Context) (isDecided bool, err error) {
	others := askOthers(ctx, &c.cfg.Member, c.newest.Members, c.self.MemberID)
	for _, a := range others {
		if a.conversion != 0 && a.conversion == c.self.Build.ID && c.self.IsSealed {
			return true, nil
		}
		if a.err == nil && a.ClusterID == c.self.ClusterID && a.Applied > c.newest.Applied {
			c.newest = a.status
			return false, nil
		}
	}
	voters, err := c.voters(others)
	if err != nil {
		return false, err
	}
	// The log that would win an election has every acknowledged write.
	source := slices.MaxFunc(append(slices.Clone(others), answer{status: c.self}), func(a, b answer) int {
		return cmp.Or(a.Last.Compare(b.Last), cmp.Compare(a.Applied, b.Applied), cmp.Compare(a.MemberID, b.MemberID))
	})
	isBuilt := source.Build.ID != 0 && source.Build.Last == source.Last &&
		slices.EqualFunc(source.Build.Voters, voters, func(a, b member.InitialMember) bool { return a.ID == b.ID })
	switch {
	case source.Last.Index < c.newest.Applied:
		return false, errors.New("the members' logs contradict each other: start etcd again on all members, and check that it is healthy")
	case !isBuilt && source.MemberID != c.self.MemberID:
		return false, waitFor("%s has the newest data, and is converting it", source.label)
	case !isBuilt:
		return false, c.stage(func() (build, error) { return c.importEtcd(ctx, voters) })
	case c.self.Build.ID != source.Build.ID:
		return false, c.stage(func() (build, error) { return source.Build, c.copyFrom(ctx, source) })
	}
	for _, a := range others {
		if a.Build.ID != c.self.Build.ID || c.self.IsSealed && !a.IsSealed {
			return false, waitFor("%s is copying the converted data", a.label)
		}
	}
	if c.self.IsSealed {
		return true, nil
	}
	if err := c.folder.steps(func() error { return etcddir.Seal(c.folder.walDir()) }); err != nil {
		return false, err
	}
	c.self.IsSealed = true
	c.publish()
	return false, nil
}

// voters returns the members of the converted cluster, or an error unless they are all ready to convert.
func (c *converter) voters(others []answer) (voters []member.InitialMember, err error) {
	names := map[uint64]string{c.self.MemberID: c.self.Name}
	var missing []string
	for _, a := range others {
		switch names[a.MemberID] = a.Name; {
		case a.err != nil:
			missing = append(missing, a.label+" "+a.err.Error())
		case a.ClusterID != c.self.ClusterID || a.MemberID != a.asked.ID:
			missing = append(missing, a.label+" has the data of another member or cluster")
		case a.Formats != c.self.Formats:
			missing = append(missing, a.label+" runs another version of Pebbledash")
		case a.Routes != c.self.Routes:
			missing = append(missing, a.label+" has another --resource-groups or --etcd-prefix")
		}
	}
	for _, m := range c.newest.Members {
		if m.IsLearner {
			missing = append(missing, "member "+member.FormatID(m.ID)+" is a learner: put etcd back, and promote or remove it")
		}
	}
	if len(missing) > 0 {
		return nil, waitFor("%s", strings.Join(missing, "; "))
	}
	if len(others) == len(c.newest.Members) {
		return nil, fmt.Errorf("etcd's cluster does not list this member, %s: if it is new, let etcd run here until it is healthy",
			member.FormatID(c.self.MemberID))
	}
	for _, m := range c.newest.Members {
		v := member.InitialMember{ID: m.ID, Name: names[m.ID]}
		if slices.ContainsFunc(voters, func(other member.InitialMember) bool { return other.Name == v.Name }) {
			v.Name += "-" + member.FormatID(m.ID) // etcd allows equal names. The member publishes its own later.
		}
		if v.PeerURLs, err = member.ParseURLs(m.PeerURLs); err != nil {
			return nil, err
		}
		voters = append(voters, v)
	}
	slices.SortFunc(voters, func(a, b member.InitialMember) int { return cmp.Compare(a.Name, b.Name) })
	return voters, nil
}

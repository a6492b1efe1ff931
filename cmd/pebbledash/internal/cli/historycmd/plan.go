package historycmd

import (
	"cmp"
	"errors"
	"fmt"
	"strings"
	"sync"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/display"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/undo"
	"github.com/pebbledash/pebbledash/gateway/historyclient"
	"github.com/pebbledash/pebbledash/gateway/historypb"
	"github.com/pebbledash/pebbledash/gateway/objects"
	"github.com/pebbledash/pebbledash/pkg/terminal"
	"github.com/pebbledash/pebbledash/storage/route"
)

// plan computes the changes that "history apply" will make.
//
// An object cannot be recreated while its namespace or CRD is being deleted. So this function waits for such deletions
// to finish or stall.
func (u *undoRun) plan() (*undo.Plan, error) {
	prefix := u.flags.prefix
	if u.history.kube == nil {
		if err := u.checkCluster(prefix); err != nil {
			return nil, err
		}
	}
	if err := u.checkNamespaceDeletions(); err != nil {
		return nil, err
	}
	u.config.Volumes = func(fn func(*undo.Change)) error {
		t := prefixTarget(prefix.Join(persistentVolumesResource) + "/")
		t.resource = persistentVolumesResource
		reader := *u.history
		reader.to = nil
		return reader.changes(prefix, t, fn)
	}
	u.config.Claims = func(namespace string, fn func(*undo.Change)) error {
		t := prefixTarget(prefix.Join(claimsResource+"/"+namespace) + "/")
		t.resource = claimsResource
		t.kubeNamespace = namespace
		reader := *u.history
		return reader.changes(prefix, t, fn)
	}
	u.targets = mostSpecificFirst(u.targets) // The plan uses the first target that selects an object.

	plan, err := u.planOnce(prefix)
	if err != nil {
		return nil, err
	}
	for _, s := range plan.Steps {
		if s.Urgent {
			fmt.Fprintf(u.cmd.ErrOrStderr(), "warning: %s: %s\n", nameOf(s.Ref), terminal.EscapeLine(s.Reason))
		}
	}
	// If a namespace or CustomResourceDefinition is being deleted, wait until it is gone, and then plan again.
	noteRevision := sync.OnceFunc(u.noteRevision) // Tell the user how to resume, in case the wait is interrupted.
	waited, err := plan.AwaitDeletions(u.cmd.Context(), func(ref undo.Ref, remaining string) {
		noteRevision()
		fmt.Fprintln(u.cmd.ErrOrStderr(), strings.TrimSuffix("waiting until "+nameOf(ref)+" is deleted: "+terminal.EscapeLine(remaining), ": "))
	})
	if err != nil || !waited {
		return plan, err
	}
	return u.planOnce(prefix)
}

const (
	persistentVolumesResource = "persistentvolumes"
	claimsResource            = "persistentvolumeclaims"
)

func (u *undoRun) planOnce(prefix route.Prefix) (*undo.Plan, error) {
	bar := display.NewObjectBar(u.cmd.ErrOrStderr())
	defer bar.Erase()
	plan := undo.NewPlan(u.config)
	read := 0
	existed := false
	u.history.to = nil // Read up to the present.
	for _, t := range u.targets {
		before := read
		err := u.history.changes(prefix, t, func(c *undo.Change) {
			plan.Add(c, t.specificity())
			read++
			existed = existed || c.Existed
			bar.Set("reading the history", read, 0)
		})
		if err != nil {
			return nil, err
		}
		if read == before && t.specificity() == undo.ByName {
			plan.Add(&undo.Change{Ref: refOf(prefix, t.key)}, undo.ByName)
		}
	}
	if len(plan.Steps) == 0 && (!existed || !u.config.Selector.Empty()) {
		if err := u.checkSelection(); err != nil {
			return nil, err
		}
	}
	return plan, plan.Resolve(u.cmd.Context(), func(done, total int) { bar.Set("asking kube-apiserver", done, total) })
}

// checkSelection returns an error if the user's arguments and label selector match no object at the requested moment.
// Without this check, a user who made a typo would be told that there is nothing to undo.
func (u *undoRun) checkSelection() error {
	reader := *u.history
	found := errors.New("found")
	reader.to = reader.from
	reader.onlyChanged = false
	for _, t := range u.targets {
		err := reader.versions(t, func(v *historypb.Version) error {
			if obj, _ := decodeVersion(v); matches(u.config.Selector, obj) {
				return found
			}
			return nil
		})
		if errors.Is(err, found) {
			return nil
		}
		if err != nil {
			return err
		}
	}
	return reader.noMatchError(u.targets)
}

// checkCluster returns an error unless the kubeconfig and the members belong to the same cluster. A user who may
// read only some namespaces gets a warning instead, unless the command itself has chosen the member.
func (u *undoRun) checkCluster(prefix route.Prefix) error {
	// The UID of the kube-system namespace identifies a cluster.
	namespaces := corev1.SchemeGroupVersion.WithResource("namespaces")
	live, err := u.config.Client.Resource(namespaces).Get(u.cmd.Context(), metav1.NamespaceSystem, metav1.GetOptions{})
	isSame := false
	doubt := "is missing; check --endpoints and --etcd-prefix"
	if err == nil {
		reader := *u.history
		err = reader.versions(keyTarget(systemKey(prefix)), func(v *historypb.Version) error {
			switch stored, _ := objects.Decode(v.Value); {
			case stored == nil || stored.GetUID() == "":
				doubt = "cannot be read; if it is encrypted, set --encryption-provider-config"
			case stored.GetUID() != live.GetUID():
				return errors.New(`the kubeconfig and --endpoints point to different clusters; check --context and --etcd-prefix (to copy objects between clusters, use "history manifests")`)
			default:
				isSame = true
			}
			return nil
		})
	}
	if isForbidden(err) && u.flags.client.IsLocal && !u.flags.skipClusterCheck {
		return errors.New("cannot check that this machine's member holds the kubeconfig's cluster, because you have no permission to " +
			"read the namespace kube-system; if it does, add --skip-cluster-check")
	}
	if isForbidden(err) {
		fmt.Fprintln(u.cmd.ErrOrStderr(), "warning: cannot check that the kubeconfig and --endpoints point to the same cluster: no permission to read the namespace kube-system")
		return nil
	}
	if err == nil && !isSame && !u.flags.skipClusterCheck {
		return fmt.Errorf("cannot check that the kubeconfig and --endpoints point to the same cluster: the namespace kube-system "+
			"below %s %s, or add --skip-cluster-check", prefix, doubt)
	}
	return err
}

func refOf(prefix route.Prefix, key string) undo.Ref {
	t := objectKeyTarget(prefix, key)
	return undo.Ref{Resource: schema.ParseGroupResource(t.resource), Namespace: t.kubeNamespace, Name: cmp.Or(t.object, key)}
}

// changes calls fn for each object that has changed since hr.from. It considers only the objects that t selects. If t
// names a single object, that object is included whether or not it has changed.
func (hr *historyReader) changes(prefix route.Prefix, t target, fn func(*undo.Change)) error {
	hr.onlyChanged = t.specificity() != undo.ByName
	root := prefix.Root()
	var c *undo.Change
	var key string
	flush := func() {
		if c != nil {
			c.HasGap = hr.backups != nil && hr.backups.hasGap(key)
			fn(c)
		}
	}
	err := hr.versions(t, func(v *historypb.Version) error {
		if err := hr.checkCoverage(); err != nil {
			return err
		}
		if t.specificity() == undo.ByScope && historyclient.IsHeartbeat(root, string(v.Key)) {
			return nil
		}
		if key != string(v.Key) {
			flush()
			key = string(v.Key)
			c = &undo.Change{Ref: refOf(prefix, key), Existed: v.CreateRevision <= hr.head.From}
			if v.Revision <= hr.head.From {
				c.Old = append([]byte{}, v.Value...) // Never nil, because nil means that the value is unknown.
			}
		}
		c.Deleted = v.Deleted
		if v.Deleted {
			return nil
		}
		if c.Last != nil && t.resource == persistentVolumesResource {
			c.Intermediate = append(c.Intermediate, c.Last)
		}
		c.WasUndone = c.WasUndone || (v.Revision > hr.head.From && undo.HasWritten(c.Last, v.Value))
		c.Last = v.Value
		return nil
	})
	if err == nil {
		err = hr.checkCoverage()
	}
	if err == nil {
		flush()
	}
	return err
}

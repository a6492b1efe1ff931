package historycmd

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/pebbledash/pebbledash/gateway/historypb"
	"github.com/pebbledash/pebbledash/gateway/objects"
	"github.com/pebbledash/pebbledash/storage/backup"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/route"
)

// copyAdvice follows the refusal of another cluster's backups.
const copyAdvice = `check --repository and --line (to copy objects between clusters, use "backup restore --namespace")`

// clusterIdentity tells whether backups show the past of a member's cluster. A nil clusterIdentity accepts all backups.
//
// etcd's cluster ID cannot tell that. A restore or a promotion changes it, and a cluster that is founded anew with the
// same flags has it again. The UID of the namespace kube-system does the opposite.
type clusterIdentity struct {
	flags *historyFlags
	// head has the cluster's ID and its revision.
	head *historypb.Head
	// system is the stored namespace kube-system, or nil.
	system []byte
	// isForbidden is set if the user must not read that namespace.
	isForbidden bool
}

func systemKey(prefix route.Prefix) string {
	return prefix.Join("namespaces/" + metav1.NamespaceSystem)
}

// identify asks a member for its identity. It also sets the prefix of f and of the targets.
func (f *historyFlags) identify(hr *historyReader, notes io.Writer, targets []target) (*clusterIdentity, error) {
	reader := *hr
	reader.from = nil
	reader.to = nil
	reader.warnOfLag = nil
	prefix, err := f.askPrefix(&reader, notes, targets)
	if err == nil {
		err = f.setPrefix(prefix, targets)
	}
	if err != nil {
		return nil, err
	}
	id := &clusterIdentity{flags: f}
	err = reader.versions(keyTarget(systemKey(prefix)), func(v *historypb.Version) error {
		id.system = v.Value
		return nil
	})
	if isForbidden(err) {
		id.isForbidden = true
		first := targets[0]
		first.firstOnly = true
		err = reader.versions(first, func(*historypb.Version) error { return nil })
	}
	id.head = reader.head
	return id, err
}

// checkPoint refuses a moment that the cluster cannot have passed through. Such a moment may be that of a restored copy,
// which has the same kube-system.
func (id *clusterIdentity) checkPoint(p backup.Point) error {
	switch {
	case id == nil:
	case p.Revision > id.head.Revision:
		return fmt.Errorf("the backups are not this cluster's past: they are at %v, and the cluster has only reached revision %d; %s",
			p, id.head.Revision, copyAdvice)
	case p.IsAfterRaise(id.head.Revision, time.Now()) && !id.flags.skipClusterCheck:
		return fmt.Errorf("the backups are not this cluster's past: it was restored or promoted before %v, so that is a moment of "+
			"a cluster that ran beside it; %s, or add --skip-cluster-check if a clock was wrong", p, copyAdvice)
	}
	return nil
}

// checkState refuses the state of another Kubernetes cluster.
func (id *clusterIdentity) checkState(ctx context.Context, state *restoredState) error {
	if id == nil {
		return nil
	}
	key := systemKey(id.flags.prefix)
	old, err := state.get(ctx, key)
	if err != nil || (len(id.system) > 0 && bytes.Equal(old.GetValue(), id.system)) {
		return err
	}
	uidOf := func(value []byte) types.UID {
		if obj, _ := objects.Decode(id.flags.decrypter.maybeDecrypt(ctx, []byte(key), value)); obj != nil {
			return obj.GetUID()
		}
		return ""
	}
	var doubt string
	switch then, now := uidOf(old.GetValue()), uidOf(id.system); {
	case then != "" && then == now:
		return nil
	case then != "" && now != "":
		return errors.New("the backups belong to another cluster, whose namespace kube-system has another UID; " + copyAdvice)
	case id.isForbidden:
		doubt = "you have no permission to read it"
	case old == nil && len(id.system) == 0 && state.plan.Backup.ClusterID == member.FormatID(id.head.ClusterId):
		return nil
	case old == nil:
		doubt = "the backups lack it at that moment; check --repository and --etcd-prefix"
	case len(id.system) == 0:
		doubt = "the cluster lacks it; check --endpoints and --etcd-prefix"
	default:
		doubt = "it cannot be read; if it is encrypted, set --encryption-provider-config"
	}
	if id.flags.skipClusterCheck {
		return nil
	}
	return fmt.Errorf("the backups may belong to another cluster: only the namespace kube-system below %s tells, and %s, "+
		"or add --skip-cluster-check", id.flags.prefix, doubt)
}

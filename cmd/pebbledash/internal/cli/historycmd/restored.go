package historycmd

import (
	"bytes"

	"github.com/spf13/cobra"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/pebbledash/pebbledash/gateway/historypb"
	"github.com/pebbledash/pebbledash/gateway/objects/search"
	"github.com/pebbledash/pebbledash/storage/backup"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/route"
)

// A ReadFunc reads the control plane with the given prefix from a restored backup.
type ReadFunc func(*backup.Restored, route.Prefix) error

// PrintRestored prints a namespace of a backup as manifests. It checks its arguments before it calls restore, which must
// restore the given revision.
func PrintRestored(
	cmd *cobra.Command, environ []string, etcdPrefix, namespace string, d *Decrypter, revision int64, restore func(ReadFunc) error,
) error {
	selected := historyFlags{etcdPrefix: etcdPrefix, namespace: namespace}
	if _, err := selected.targets(nil); err != nil {
		return err
	}
	if err := d.load(cmd); err != nil {
		return err
	}
	inNamespace := func(key []byte) bool { return search.ObjectRefOf(selected.prefix, key).InNamespace(namespace) }
	var all []*unstructured.Unstructured
	var unreadable []string
	err := restore(func(restored *backup.Restored, prefix route.Prefix) error {
		selected.prefix = prefix
		targets, err := selected.targets(nil)
		if err != nil {
			return err
		}
		hr := historyReader{ctx: cmd.Context(), decrypter: d, head: &historypb.Head{From: revision, To: revision}}
		hr.local = func(t target, fn func(*historypb.Version) error) error {
			return restored.Keys(cmd.Context(), mvcc.SpanOf([]byte(t.key), []byte(t.end)), inNamespace, func(v *mvcc.Version) error {
				return fn(&historypb.Version{Key: bytes.Clone(v.Key), Value: bytes.Clone(v.Value), Revision: v.Rev.Main})
			})
		}
		all, unreadable, err = hr.objectsAtMoment(targets, labels.Everything())
		return err
	})
	if err != nil {
		return err
	}
	return printManifests(cmd, environ, all, unreadable)
}

package historycmd

import (
	"bytes"
	"context"
	"slices"

	"github.com/spf13/cobra"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/pebbledash/pebbledash/gateway/historypb"
	"github.com/pebbledash/pebbledash/gateway/objects/search"
	"github.com/pebbledash/pebbledash/storage/backup"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/route"
)

// restoredState is the store at one moment of the backups.
type restoredState struct {
	*backup.Restored
	plan *backup.Plan
}

// keys returns t's keys in order.
func (s *restoredState) keys(ctx context.Context, t target) (keys []string, err error) {
	isSelected := func([]byte) bool { return true }
	if t.namespace != "" {
		prefix, err := route.ParsePrefix(t.key)
		if err != nil {
			return nil, err
		}
		isSelected = func(key []byte) bool { return search.ObjectRefOf(prefix, key).InNamespace(t.namespace) }
	}
	err = s.Keys(ctx, mvcc.SpanOf([]byte(t.key), []byte(t.end)), isSelected, func(v *mvcc.Version) error {
		keys = append(keys, string(v.Key))
		return nil
	})
	slices.Sort(keys)
	return keys, err
}

// get returns a key's version, or nil.
func (s *restoredState) get(ctx context.Context, key string) (found *historypb.Version, err error) {
	err = s.Keys(ctx, mvcc.SpanOf([]byte(key), nil), func([]byte) bool { return true }, func(v *mvcc.Version) error {
		found = &historypb.Version{
			Key: []byte(key), Value: bytes.Clone(v.Value), Revision: v.Rev.Main, CreateRevision: v.Head.Create, Version: v.Head.Version,
		}
		return nil
	})
	return found, err
}

// versions calls fn for the version of each of t's keys, in key order.
func (s *restoredState) versions(ctx context.Context, t target, fn func(*historypb.Version) error) error {
	keys, err := s.keys(ctx, t)
	for i := 0; i < len(keys) && err == nil; i++ {
		var v *historypb.Version
		if v, err = s.get(ctx, keys[i]); err == nil {
			err = fn(v)
		}
	}
	return err
}

// PrintRestored is "history manifests" for one namespace and the plan p. It checks its arguments before it calls restore,
// which must carry out the plan.
func PrintRestored(
	cmd *cobra.Command, environ []string, etcdPrefix, namespace string, d *Decrypter, p *backup.Plan,
	restore func(func(*backup.Restored) error) error,
) error {
	f := historyFlags{etcdPrefix: etcdPrefix, namespace: namespace, set: cmd.Flags(), decrypter: *d, acceptsUnknown: true}
	targets, err := f.targets(nil)
	if err != nil {
		return err
	}
	if err := f.decrypter.load(cmd); err != nil {
		return err
	}
	return restore(func(restored *backup.Restored) error {
		hr, err := f.openBackups(cmd.Context(), &backupSource{start: &restoredState{restored, p}}, targets)
		if err != nil {
			return err
		}
		return hr.printManifests(cmd, environ, targets, labels.Everything())
	})
}

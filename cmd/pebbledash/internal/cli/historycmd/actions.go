package historycmd

import (
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/connect"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/subcommand"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/undo"
	"github.com/pebbledash/pebbledash/gateway/historyclient"
	"github.com/pebbledash/pebbledash/gateway/historypb"
	"github.com/pebbledash/pebbledash/pkg/terminal"
)

// writeAction writes the objects that an action has deleted, and the command that undoes it.
func (f *historyFlags) writeAction(out io.Writer, a *historyclient.Action) error {
	lines := []string{"", fmt.Sprintf("Revision %d: %s %s", a.Request.Revision, f.shortKey(a.Request.Key), a.Summary())}
	for _, key := range slices.Sorted(slices.Values(a.Deleted)) {
		lines = append(lines, "    "+f.shortKey(key))
	}
	_, err := fmt.Fprintf(out, "%s\nTo undo it: %s\n", strings.Join(lines, "\n"), f.applyCommand(a.UndoArgs...))
	return err
}

// applyCommand returns a command line for "history apply" that reaches the same control plane. It has no passwords.
func (f *historyFlags) applyCommand(args ...string) string {
	names := "etcd-prefix encryption-provider-config kubeconfig context endpoints cacert cert key tls-server-name"
	if f.usesBackups() {
		names += " repository" + BackupFlagNames
	}
	for name := range strings.FieldsSeq(names) {
		value := f.set.Lookup(name).Value.String()
		if name == "endpoints" {
			value = strings.Join(f.client.Endpoints, ",")
		}
		if inEnv, _ := subcommand.LookupEnv(f.environ, connect.ClientEnv+connect.EnvName(name)); f.set.Changed(name) && value != inEnv {
			args = append(slices.Clip(args), "--"+name+"="+value)
		}
	}
	program := "pebbledash"
	if slices.Contains(f.environ, PluginEnv) {
		program = "kubectl pebbledash"
	}
	return terminal.ShellCommand(program+" history apply", args...)
}

// namespaceDeletion returns the revision at which the deletion of a namespace began, or 0. It considers only the
// namespace of that name that existed at the undo's moment, and also returns the revision of that moment.
func (u *undoRun) namespaceDeletion(name string) (began, moment int64, err error) {
	t := objectKeyTarget(u.flags.prefix, u.flags.prefix.Root()+"namespaces/"+name)
	created := int64(0)
	reader := *u.history
	reader.to = reader.from
	err = reader.versions(t, func(v *historypb.Version) error {
		created = v.CreateRevision
		return nil
	})
	moment = reader.head.GetFrom()
	if err == nil && created > 0 {
		reader.from = nil
		reader.to = nil
		err = reader.versions(t, func(v *historypb.Version) error {
			obj, _ := decodeVersion(v)
			isTerminating := v.CreateRevision == created && obj != nil && obj.GetDeletionTimestamp() != nil
			if began == 0 && (isTerminating || (v.Deleted && reader.backups != nil)) {
				began = v.Revision
			}
			return nil
		})
	}
	if isForbidden(err) {
		return 0, 0, nil
	}
	return began, moment, err
}

// checkNamespaceDeletions keeps an undo from silently bringing back an empty namespace. If the moment lies within the
// deletion of the selected namespace, it moves the moment to before the deletion.
func (u *undoRun) checkNamespaceDeletions() error {
	for _, t := range u.targets {
		name, isNamed := strings.CutPrefix(t.key, u.flags.prefix.Root()+"namespaces/")
		if isNamed = isNamed && t.specificity() == undo.ByName; !isNamed {
			name = t.namespace
		}
		if name == "" {
			continue
		}
		began, moment, err := u.namespaceDeletion(name)
		before := began - 1
		if u.history.backups != nil {
			before = min(before, moment) // The backups may lack later moments.
		}
		command := u.flags.applyCommand("-n", name, fmt.Sprintf("--at=%d", before))
		switch {
		case err != nil:
			return err
		case began == 0:
		case isNamed && began <= moment:
			return fmt.Errorf("the namespace %q was being deleted at that moment, and would come back empty; to restore it with its objects, run: %s", name, command)
		case isNamed:
			fmt.Fprintf(u.cmd.ErrOrStderr(), "warning: naming the namespace %q does not restore the objects in it; for that, run: %s\n", name, command)
		case began <= moment:
			fmt.Fprintf(u.cmd.ErrOrStderr(), "note: the namespace %q was being deleted at revision %d; going back to revision %d, before its deletion\n",
				name, moment, before)
			if u.history.backups != nil {
				return earlierMomentError{before}
			}
			u.history.from = revisionMoment(before)
			u.history.fromMillis = 0
		}
	}
	return nil
}

package historycmd

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"k8s.io/client-go/dynamic"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/connect"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/display"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/subcommand"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/undo"
	"github.com/pebbledash/pebbledash/gateway/historyclient"
	"github.com/pebbledash/pebbledash/gateway/operators/v1alpha1"
)

// NewApply returns the "history apply" command.
func NewApply(environ []string) *cobra.Command {
	cmd := subcommand.New("apply [RESOURCE|OBJECT]...", "Restore Kubernetes objects to an earlier state, through "+
		"kube-apiserver")
	cmd.Long = `Restores objects to their state at an earlier time, through kube-apiserver. It first shows a plan
with a reason for each object, and asks for confirmation. It deletes nothing.

    pebbledash history apply -n shop --at="10 minutes ago"
    pebbledash history apply deployments/web -n shop --at=14:05 --yes
    pebbledash history apply -n shop --at="3 days ago" --repository=s3://backups/prod

It restores the fields that people set with kubectl, Helm, Argo CD, Flux and similar tools. It
skips the following objects unless you name them: those that belong to a controller or a node,
those that grant permissions, those that run only once, and those that refer to something outside
the cluster. A PersistentVolumeClaim is restored only together with its volume.`
	u := &undoRun{cmd: cmd, flags: historyFlags{isWriting: true}}
	u.flags.add(cmd, environ)
	u.flags.addBackups(cmd)
	cmd.Flags().BoolVarP(&u.flags.allNamespaces, "all-namespaces", "A", false, "All namespaces, and cluster-wide objects.")
	at := cmd.Flags().String("at", "", "Moment: "+historyclient.MomentHelp+".")
	selectorText := selectorFlag(cmd)
	cmd.Flags().StringSliceVar(&u.config.Managers, "managers", nil, "Additional field managers to treat as people "+
		"rather than controllers, such as your deployment script. Use * as a wildcard.")
	cmd.Flags().BoolVar(&u.dryRun, "dry-run", false, "Only show the plan.")
	cmd.Flags().BoolVar(&u.skipEncrypted, "skip-encrypted", false, "Restore the other objects even if some cannot be decrypted.")
	cmd.Flags().BoolVar(&u.skipMissing, "skip-missing", false, "Restore the other objects even if you cannot list some resources, "+
		"or the history does not keep them.")
	cmd.Flags().Lookup("skip-cluster-check").Usage = "Go on if the namespace kube-system is missing or unreadable in the store, " +
		"so that nothing shows that the kubeconfig, or the backups, belong to the same cluster."
	cmd.Flags().BoolVarP(&u.yes, "yes", "y", false, "Do not ask for confirmation.")
	cmd.RunE = func(cmd *cobra.Command, args []string) (err error) {
		if u.targets, u.config.Selector, err = u.flags.selection(args, *selectorText); err != nil {
			return err
		}
		if strings.TrimSpace(*at) == "" {
			return subcommand.UsageError{Err: errors.New("--at is required; use a value such as " + historyclient.MomentHelp)}
		}
		u.isRelative = isRelative(*at)
		kube, err := u.flags.kube.config(cmd.ErrOrStderr())
		if err != nil {
			return err
		}
		if u.config.Client, err = dynamic.NewForConfig(kube); err != nil {
			return err
		}
		// The undo checks that the local member holds the kubeconfig's cluster.
		u.flags.readsLocally = u.flags.usesAPIServer() && connect.HasLocalHistory(cmd) && lacksAPI(cmd.Context(), kube)
		return u.flags.read(cmd, *at, "", u.targets, func(hr *historyReader) error {
			u.history = hr
			return u.run(kube.Host)
		})
	}
	return cmd
}

// run makes the plan, shows it, and carries it out at the given kube-apiserver.
func (u *undoRun) run(server string) error {
	plan, err := u.plan()
	if err != nil {
		return err
	}
	missing := u.history.checkComplete(u.targets, v1alpha1.WithheldExisting)
	if missing != nil && !errors.As(missing, new(incompleteError)) {
		return missing
	}
	if missing != nil && plan.IsEmpty() {
		return missing // The plan would claim that nothing differs.
	}
	if err := display.Output(u.cmd, u.flags.environ, func(out io.Writer) error { return u.show(out, plan) }); err != nil {
		return err
	}
	if plan.Count(undo.Create, undo.Update, undo.Refuse) > 0 {
		u.noteRevision()
	}
	// Workloads that start without their Secrets can do harm, for example by making new passwords.
	if missing != nil && !u.skipMissing {
		return fmt.Errorf("nothing was changed (--skip-missing restores the other objects): %w", missing)
	}
	if !u.skipEncrypted && slices.ContainsFunc(plan.Steps, func(s *undo.Step) bool { return s.Encrypted }) {
		return errors.New("nothing was changed, because some objects cannot be decrypted or were purged; set --encryption-provider-config " +
			"to a file with the keys that kube-apiserver had then, or add --skip-encrypted to restore only the other objects")
	}
	if err := u.checkRepetition(plan); err != nil {
		return err
	}
	if u.dryRun || plan.Count(undo.Create, undo.Update) == 0 {
		return errors.Join(notRestoredError(plan.Count(undo.Refuse)), missing)
	}
	if !u.yes {
		if err := u.confirm(plan, server); err != nil {
			return err
		}
	}
	return errors.Join(u.do(plan), missing)
}

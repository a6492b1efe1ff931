package historycmd

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/connect"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/display"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/subcommand"
	"github.com/pebbledash/pebbledash/storage/route"
)

// checkConnection refuses the flags of the kind of connection that the command does not use.
func (f *historyFlags) checkConnection(notes io.Writer) error {
	if !f.usesAPIServer() {
		// Only warn, because the precedence of the endpoints is documented. A command that writes uses both.
		if name := subcommand.FirstSet(f.set, "context kubeconfig"); name != "" && !f.isWriting {
			fmt.Fprintf(notes, "warning: reading from --endpoints or $%sENDPOINTS, not from the cluster of --%s\n", connect.ClientEnv, name)
		}
		return nil
	}
	if name := subcommand.FirstSet(f.set, connect.ClientFlagNames); name != "" {
		return subcommand.UsageError{Err: fmt.Errorf("--%s needs --endpoints, because the command otherwise reads through kube-apiserver", name)}
	}
	if f.consistency == "s" {
		return subcommand.UsageError{Err: errors.New("--consistency=s needs --endpoints, because the command otherwise reads through kube-apiserver")}
	}
	return nil
}

// checkScope returns an error if a target lies outside of what --etcd-prefix or --namespace select. For a command that
// writes, these flags and --all-namespaces must also apply to the targets.
func (f *historyFlags) checkScope(targets []target) error {
	hasNamespace := f.set.Changed("namespace") && f.namespace != ""
	isNamespaceUsed := slices.ContainsFunc(targets, func(t target) bool { return t.namespaceIn(f.prefix) == f.namespace })
	for _, t := range targets {
		key := display.Printable([]byte(t.key))
		namespace := t.namespaceIn(f.prefix)
		// As in kubectl, a resource without namespaces may stand beside --namespace. To write, it needs a name.
		mayStandBeside := t.resource != "" && t.kubeNamespace == "" && (!f.isWriting || (t.end == "" && isNamespaceUsed))
		switch {
		case f.etcdPrefix != "" && !strings.HasPrefix(t.key, f.prefix.Root()):
			return subcommand.UsageError{Err: fmt.Errorf("%s is not below %s; leave out one of the two", key, f.prefix.Flag())}
		case hasNamespace && namespace != f.namespace && !mayStandBeside:
			return subcommand.UsageError{Err: fmt.Errorf("%s is not within the namespace %q; leave out --namespace, or name what is in it, such as secrets or secrets/db", key, f.namespace)}
		case f.isWriting && f.allNamespaces && namespace != "" && !strings.HasPrefix(t.key, f.prefix.Root()+"namespaces/"):
			return subcommand.UsageError{Err: fmt.Errorf("%s is in one namespace, so it cannot be combined with --all-namespaces", key)}
		}
	}
	return nil
}

// namespaceIn returns the namespace that holds all of t's keys, or "". A Namespace object counts as its own content.
func (t *target) namespaceIn(prefix route.Prefix) string {
	path := string(prefix.ResourcePath([]byte(t.key)))
	name, _, isFolder := strings.Cut(t.key[len(path):], "/")
	if path != "" && (isFolder || path == prefix.Root()+"namespaces/") {
		return name
	}
	return t.namespace
}

package historycmd

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/connect"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/subcommand"
	"github.com/pebbledash/pebbledash/gateway/historyclient"
	"github.com/pebbledash/pebbledash/gateway/objects"
	"github.com/pebbledash/pebbledash/storage/route"
)

// historyFlags are the flags of the commands that read the history.
type historyFlags struct {
	client        connect.ClientFlags
	kube          kubeFlags
	set           *pflag.FlagSet
	environ       []string
	etcdPrefix    string
	namespace     string
	allNamespaces bool
	consistency   string
	decrypter     Decrypter
	// backups is nil for a command that cannot read backups.
	backups *backupFlags
	// skipClusterCheck is the value of --skip-cluster-check.
	skipClusterCheck bool
	// isWriting is set for a command that changes what it selects.
	isWriting bool
	// readsLocally is set if the command reads from the member on this machine, although it has a kubeconfig.
	readsLocally bool
	// acceptsUnknown is set if the command itself deals with resources and namespaces that the history lacks.
	acceptsUnknown bool
	// args are the arguments of [historyFlags.targets].
	args []string
	// prefix is the control plane's prefix. It is provisional until [historyFlags.open] has asked the store.
	prefix route.Prefix
	// hasPrefix is set once prefix is final.
	hasPrefix bool
}

func (f *historyFlags) add(cmd *cobra.Command, environ []string) {
	f.addForKeys(cmd, environ)
	f.decrypter.AddFlag(cmd.Flags())
}

// addForKeys adds the flags for a command that reads no values.
func (f *historyFlags) addForKeys(cmd *cobra.Command, environ []string) {
	f.addForMembers(cmd, environ)
	f.client.PrefersMirror = true
	fs := cmd.Flags()
	fs.StringVar(&f.consistency, "consistency", "l", "Read consistency: l (linearizable) or s (serializable). "+
		"Serializable reads use the member's local state, and work without a quorum.")
	f.kube.add(fs)
}

// addForMembers adds the flags for a command that needs a quorum, and cannot go through kube-apiserver.
func (f *historyFlags) addForMembers(cmd *cobra.Command, environ []string) {
	fs := cmd.Flags()
	f.environ = environ
	f.set = fs
	f.consistency = "l"
	fs.StringVarP(&f.namespace, "namespace", "n", "", "Namespace of the objects. Defaults to \"default\" if you name "+
		"objects or resources as arguments.")
	AddPrefixFlag(fs, &f.etcdPrefix, "Needed only to choose among several control planes.")
	f.client.Add(fs)
}

// AddPrefixFlag adds --etcd-prefix. Its value stays empty unless the user sets it, because the default applies only if
// the store does not tell the prefix.
func AddPrefixFlag(fs *pflag.FlagSet, value *string, usage string) {
	fs.StringVar(value, "etcd-prefix", route.DefaultEtcdPrefix, "kube-apiserver's --etcd-prefix. "+usage)
	*value = ""
}

// PluginEnv is set in the environment when the program runs as a kubectl plugin.
const PluginEnv = "PEBBLEDASH_KUBECTL_PLUGIN=1"

// usesAPIServer reports whether the command reads the history through kube-apiserver.
func (f *historyFlags) usesAPIServer() bool {
	// That API hides objects from some users. Beside a backup they would look deleted.
	return f.followsKubeconfig() && !f.usesBackups() && !f.readsLocally
}

// followsKubeconfig reports whether the user has chosen the cluster by a kubeconfig, and not by endpoints.
func (f *historyFlags) followsKubeconfig() bool {
	isSet := func(e string) bool {
		return strings.HasPrefix(e, connect.ClientEnv+"ENDPOINTS=") && !strings.HasSuffix(e, "=")
	}
	if f.set.Lookup("kubeconfig") == nil || f.set.Changed("endpoints") || slices.ContainsFunc(f.environ, isSet) {
		return false
	}
	return f.kube.kubeconfig != "" || f.kube.context != "" || slices.Contains(f.environ, PluginEnv)
}

// targets converts a command's arguments into the key ranges to read. An argument is an etcd key, or a name as in
// kubectl, such as "pods" or "pods/web". If there are no arguments, the ranges cover everything in the namespaces that
// --namespace or --all-namespaces specify.
func (f *historyFlags) targets(args []string) (all []target, err error) {
	f.args = args
	if f.prefix == "" {
		if f.prefix, err = route.ParsePrefix(cmp.Or(f.etcdPrefix, route.DefaultEtcdPrefix)); err != nil {
			return nil, subcommand.UsageError{Err: err}
		}
	}
	if strings.Contains(f.namespace, "/") || (f.namespace != "" && f.allNamespaces) {
		return nil, subcommand.UsageError{Err: errors.New("--namespace must not contain a slash or be combined with --all-namespaces")}
	}
	if len(args) == 0 {
		if f.namespace == "" && !f.allNamespaces {
			return nil, subcommand.UsageError{Err: errors.New("specify a resource or an object (such as deployments/web), " +
				"or set --namespace or --all-namespaces")}
		}
		return []target{namespaceTarget(f.prefix, f.namespace)}, nil
	}
	if f.namespace == "" && !f.allNamespaces && f.followsKubeconfig() {
		if f.namespace, err = f.kube.namespace(); err != nil {
			return nil, err
		}
	}
	if slices.Contains(args, "") { // An unset shell variable yields "", which must not select everything.
		return nil, subcommand.UsageError{Err: errors.New("a resource or object name must not be empty")}
	}
	for i, arg := range args {
		if strings.HasPrefix(arg, "/") {
			if strings.HasSuffix(arg, "/") {
				all = append(all, prefixTarget(arg))
			} else {
				all = append(all, objectKeyTarget(f.prefix, arg))
			}
			continue
		}
		resources, name, isObject := strings.Cut(arg, "/")
		if isObject && (strings.HasSuffix(arg, "/") || strings.Contains(arg, "//")) {
			return nil, subcommand.UsageError{Err: fmt.Errorf("%q is not an object: use a name such as deployments/web, or a key that "+
				"begins with a slash", arg)}
		}
		if strings.Contains(name, "/") { // arg is resource/namespace/name, as printed by "history changes".
			all = append(all, objectKeyTarget(f.prefix, keyOf(f.prefix, arg)))
			continue
		}
		if !isObject && i == 0 {
			names, err := namesOf(args)
			if err != nil {
				return nil, err
			}
			if len(names) > 0 { // The arguments are a resource followed by names, as in "deployment web".
				return f.objects(resources, names)
			}
		}
		namedTargets, err := f.objects(resources, []string{name})
		if err != nil {
			return nil, err
		}
		all = append(all, namedTargets...)
	}
	return all, nil
}

// namesOf returns the object names in kubectl-style arguments, such as "web" and "db" in "pods web db". It rejects
// ambiguous arguments such as "deployment ingress", where the name is also a built-in resource type.
func namesOf(args []string) ([]string, error) {
	resource := args[0]
	names := args[1:]
	if slices.ContainsFunc(names, func(name string) bool { return strings.ContainsAny(name, "/,") }) {
		return nil, nil
	}
	for _, name := range names {
		// "deployment ingress" may mean the deployment called ingress, or all deployments and all ingresses.
		if _, ok := objects.BuiltinPath(name); ok {
			return nil, subcommand.UsageError{Err: fmt.Errorf("%q could be an object name or a resource type: use %s/%s to select the "+
				"object, or %s,%s to select both resource types",
				name, resource, name, resource, name)}
		}
	}
	return names, nil
}

// objects returns a key range for each combination of resource and name. An empty name selects all objects of the
// resource.
func (f *historyFlags) objects(resources string, names []string) (all []target, err error) {
	for resource := range strings.SplitSeq(resources, ",") {
		path, err := route.PathOf(objects.Resource(resource))
		if err != nil {
			return nil, subcommand.UsageError{Err: err}
		}
		for _, name := range names {
			t := f.target(f.prefix.Join(path), objects.ScopeOf(path), name)
			t.isCustom = !objects.IsBuiltin(path) || (!strings.Contains(resource, ".") && objects.IsExperimental(path))
			if err := f.checkNamed(objects.ScopeOf(path), name); err != nil && !t.isCustom {
				return nil, err
			}
			t.setResource(resource)
			all = append(all, t)
		}
	}
	return all, nil
}

// checkNamed returns an error if --all-namespaces is combined with the name of a namespaced object. kubectl
// refuses this too.
func (f *historyFlags) checkNamed(scope objects.Scope, name string) error {
	if name != "" && f.allNamespaces && scope == objects.Namespaced {
		return subcommand.UsageError{Err: fmt.Errorf("cannot look up %q in all namespaces; set --namespace", name)}
	}
	return nil
}

func (f *historyFlags) selection(args []string, selectorText string) ([]target, labels.Selector, error) {
	targets, err := f.targets(args)
	if err != nil {
		return nil, nil, err
	}
	selector, err := labels.Parse(selectorText)
	if err != nil {
		return nil, nil, subcommand.UsageError{Err: fmt.Errorf("--selector: %w", err)}
	}
	return targets, selector, nil
}

// target returns the key range of the named object, or of all objects of the resource if name is "".
func (f *historyFlags) target(path string, scope objects.Scope, name string) target {
	in := func(namespace string) target {
		key := path + "/"
		if namespace != "" {
			key += namespace + "/"
		}
		t := prefixTarget(key)
		if name != "" {
			t = keyTarget(key + name)
		}
		t.kubeNamespace = namespace
		t.object = name
		return t
	}
	namespace := cmp.Or(f.namespace, "default")
	switch {
	case scope == objects.ClusterWide, name == "" && f.allNamespaces:
		return in("")
	case scope == objects.Namespaced:
		return in(namespace)
	}
	t := in(namespace)
	fallback := in("")
	fallback.shallow = true
	t.fallback = &fallback
	return t
}

// open returns a reader for the history between two moments. It updates the targets' key ranges with the store's prefix
// and with the CRDs of custom resources. It fails if a target names an unknown resource or namespace.
//
// REQUIRES: the targets are the result of [historyFlags.targets].
func (f *historyFlags) open(cmd *cobra.Command, start, end string, targets []target) (*historyReader, error) {
	if err := f.decrypter.load(cmd); err != nil {
		return nil, err
	}
	hr, err := f.connect(cmd, start, end)
	if err != nil {
		return nil, err
	}
	if err := f.resolve(hr, cmd.ErrOrStderr(), targets); err != nil {
		hr.close()
		return nil, err
	}
	return hr, nil
}

func (f *historyFlags) resolve(hr *historyReader, notes io.Writer, targets []target) error {
	prefix, err := f.askPrefix(hr, notes, targets)
	if err == nil {
		err = f.setPrefix(prefix, targets)
	}
	if err != nil {
		return err
	}
	return f.resolveNames(hr, targets)
}

// setPrefix moves the targets to the control plane that the command is about.
func (f *historyFlags) setPrefix(prefix route.Prefix, targets []target) error {
	f.prefix = prefix
	f.hasPrefix = true
	moved, err := f.targets(f.args)
	copy(targets, moved)
	return err
}

// resolveNames looks up the targets' custom resources, and checks their names.
func (f *historyFlags) resolveNames(hr *historyReader, targets []target) error {
	hr.decrypter = &f.decrypter
	for i := range targets {
		if t := &targets[i]; t.isCustom {
			if err := hr.resolveCustomResource(f, t); err != nil {
				return err
			}
		}
	}
	if err := f.checkScope(targets); err != nil || f.acceptsUnknown {
		return err
	}
	return hr.checkNames(f.prefix, targets)
}

func (f *historyFlags) connect(cmd *cobra.Command, from, to string) (*historyReader, error) {
	hr, err := f.newReader(cmd, from, to)
	if err != nil {
		return nil, err
	}
	return hr, f.dial(cmd, hr)
}

// newReader returns a reader for a period. [historyFlags.dial] connects it.
func (f *historyFlags) newReader(cmd *cobra.Command, from, to string) (*historyReader, error) {
	if f.consistency != "l" && f.consistency != "s" {
		return nil, subcommand.UsageError{Err: fmt.Errorf("--consistency must be \"l\" (linearizable) or \"s\" (serializable), not %q", f.consistency)}
	}
	hr := &historyReader{ctx: cmd.Context(), serializable: f.consistency == "s"}
	hr.warnOfLag = func(lag time.Duration) {
		fmt.Fprintf(cmd.ErrOrStderr(), "warning: this mirror is %v behind its source, so \"now\" is that old; see \"pebbledash mirror status\"\n",
			max(lag.Round(time.Second), time.Second))
	}
	now := time.Now()
	var err error
	if hr.from, err = historyclient.ParseMoment(from, now); err != nil {
		return nil, subcommand.UsageError{Err: err}
	}
	if hr.to, err = historyclient.ParseMoment(to, now); err != nil {
		return nil, subcommand.UsageError{Err: err}
	}
	hr.fromMillis = hr.from.GetTime()
	hr.toMillis = hr.to.GetTime()
	return hr, nil
}

func (f *historyFlags) dial(cmd *cobra.Command, hr *historyReader) error {
	if err := f.checkConnection(cmd.ErrOrStderr()); err != nil {
		return err
	}
	if f.usesAPIServer() {
		config, err := f.kube.config(cmd.ErrOrStderr())
		if err != nil {
			return err
		}
		hr.kube, err = newKubeHistory(config, f.prefix)
		return err
	}
	cfg, err := f.client.Config(cmd, f.environ)
	if err != nil {
		return err
	}
	cfg.AllowNoQuorum = hr.serializable
	hr.conn, err = hr.dialLongest(cfg)
	return err
}

// selectorFlag adds --selector.
func selectorFlag(cmd *cobra.Command) *string {
	return cmd.Flags().StringP("selector", "l", "", "Label selector, as in kubectl.")
}

// matches reports whether the labels of any of the versions match the selector.
func matches(selector labels.Selector, versions ...*unstructured.Unstructured) bool {
	return selector.Empty() || slices.ContainsFunc(versions, func(obj *unstructured.Unstructured) bool {
		return obj != nil && selector.Matches(labels.Set(obj.GetLabels()))
	})
}

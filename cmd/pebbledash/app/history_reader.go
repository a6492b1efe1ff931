package app

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/pebbledash/pebbledash/gateway/dial"
	"github.com/pebbledash/pebbledash/gateway/historyclient"
	"github.com/pebbledash/pebbledash/gateway/historypb"
	"github.com/pebbledash/pebbledash/gateway/objects"
	"github.com/pebbledash/pebbledash/storage/route"
)

// historyFlags are the flags of the commands that read the history.
type historyFlags struct {
	client        clientFlags
	kube          kubeFlags
	set           *pflag.FlagSet
	environ       []string
	etcdPrefix    string
	namespace     string
	allNamespaces bool
	consistency   string
}

func (f *historyFlags) add(cmd *cobra.Command, environ []string) {
	fs := cmd.Flags()
	f.environ, f.set = environ, fs
	fs.StringVarP(&f.namespace, "namespace", "n", "", "Namespace of the objects. Defaults to \"default\" if you name "+
		"objects or resources as arguments.")
	fs.StringVar(&f.etcdPrefix, "etcd-prefix", "/registry", "kube-apiserver's --etcd-prefix.")
	fs.StringVar(&f.consistency, "consistency", "l", "Read consistency: l (linearizable) or s (serializable). "+
		"Serializable reads use the member's local state, and work without a quorum.")
	f.client.add(fs)
	f.kube.add(fs)
}

// PluginEnv is set in the environment when the program runs as a kubectl plugin.
const PluginEnv = "PEBBLEDASH_KUBECTL_PLUGIN=1"

// usesAPIServer reports whether the command reads the history through kube-apiserver.
func (f *historyFlags) usesAPIServer() bool {
	isSet := func(e string) bool { return strings.HasPrefix(e, clientEnv+"ENDPOINTS=") && !strings.HasSuffix(e, "=") }
	if f.set.Changed("endpoints") || slices.ContainsFunc(f.environ, isSet) {
		return false
	}
	return f.kube.kubeconfig != "" || f.kube.context != "" || slices.Contains(f.environ, PluginEnv)
}

// target is a range of keys that a command reads.
type target struct {
	key, end string
	// namespace, if set, narrows the range to one Kubernetes namespace: its contents and the Namespace object itself.
	namespace string
	// fallback, if not nil, is the key range to read instead if no versions are found in this one.
	fallback *target
	// isCustom is set if the resource may be a custom resource. Its name must then be looked up among the
	// CustomResourceDefinitions.
	isCustom bool
	// hasCRD is set if a CRD defines the resource. If the user lacks permission to read CRDs, a name such as
	// widgets.example.com is assumed to have a CRD.
	hasCRD bool
	// explicit is set if the user named a resource or a key, rather than whole namespaces.
	explicit bool
	// shallow limits the range to direct children: keys with no further slash after the prefix.
	shallow bool

	// resource, object and kubeNamespace select the versions to read through kube-apiserver. An empty field matches
	// all.
	resource, object, kubeNamespace string
}

func keyTarget(key string) target { return target{key: key, explicit: true} }

func prefixTarget(path string) target {
	return target{key: path, end: path[:len(path)-1] + "0", explicit: true}
}

// targets converts a command's arguments into the key ranges to read. An argument is an etcd key, or a name as in
// kubectl, such as "pods" or "pods/web". Without arguments, targets selects everything in the namespaces that
// --namespace or --all-namespaces specify.
func (f *historyFlags) targets(args []string) (all []target, err error) {
	prefix, err := route.ParsePrefix(f.etcdPrefix)
	if err != nil {
		return nil, usageError{err}
	}
	if strings.Contains(f.namespace, "/") || f.namespace != "" && f.allNamespaces {
		return nil, usageError{errors.New("--namespace must not contain a slash or be combined with --all-namespaces")}
	}
	if f.consistency != "l" && f.consistency != "s" {
		return nil, usageError{fmt.Errorf("--consistency must be \"l\" (linearizable) or \"s\" (serializable), not %q", f.consistency)}
	}
	if len(args) == 0 {
		if f.namespace == "" && !f.allNamespaces {
			return nil, usageError{errors.New("specify a resource or an object (such as deployments/web), " +
				"or set --namespace or --all-namespaces")}
		}
		t := prefixTarget(strings.TrimSuffix(string(prefix), "/") + "/")
		t.namespace, t.kubeNamespace, t.explicit = f.namespace, f.namespace, false
		return []target{t}, nil
	}
	if f.namespace == "" && !f.allNamespaces && f.usesAPIServer() {
		if f.namespace, err = f.kube.namespace(); err != nil {
			return nil, err
		}
	}
	if slices.Contains(args, "") { // An unset shell variable yields "", which must not select everything.
		return nil, usageError{errors.New("a resource or object name must not be empty")}
	}
	for i, arg := range args {
		if strings.HasPrefix(arg, "/") {
			if strings.HasSuffix(arg, "/") {
				all = append(all, prefixTarget(arg))
			} else {
				all = append(all, objectKeyTarget(prefix, arg))
			}
			continue
		}
		resources, name, isObject := strings.Cut(arg, "/")
		if isObject && (strings.HasSuffix(arg, "/") || strings.Contains(arg, "//")) {
			return nil, usageError{fmt.Errorf("%q is not an object: use a name such as deployments/web, or a key that "+
				"begins with a slash", arg)}
		}
		if strings.Contains(name, "/") { // arg is resource/namespace/name, as printed by "history changes".
			all = append(all, objectKeyTarget(prefix, keyOf(prefix, arg)))
			continue
		}
		if !isObject && i == 0 {
			names, err := namesOf(args)
			if err != nil {
				return nil, err
			}
			if len(names) > 0 { // The arguments are a resource followed by names, as in "deployment web".
				return f.objects(prefix, resources, names)
			}
		}
		some, err := f.objects(prefix, resources, []string{name})
		if err != nil {
			return nil, err
		}
		all = append(all, some...)
	}
	return all, nil
}

// keyOf returns the key of an object. The object is written as resource/namespace/name, such as deployments/shop/web or
// deploy/shop/web.
func keyOf(prefix route.Prefix, object string) string {
	key := prefix.Join(object)
	if path, _ := prefix.ResourceOf([]byte(key)); !objects.IsBuiltin(string(path)) {
		resource, name, _ := strings.Cut(object, "/")
		if path, err := route.PathOf(objects.Resource(resource)); err == nil && objects.IsBuiltin(path) {
			return prefix.Join(path + "/" + name)
		}
	}
	return key
}

// objectKeyTarget returns a [target] for a single key, and fills in the resource, namespace and name from the key.
func objectKeyTarget(prefix route.Prefix, key string) target {
	t := keyTarget(key)
	path := prefix.ResourcePath([]byte(key))
	if path == nil {
		return t
	}
	t.resource = prefix.ResourceName(string(path))
	if group, resource, grouped := strings.Cut(t.resource, "/"); grouped {
		t.resource = resource + "." + group
	}
	t.object = key[len(path):]
	if namespace, name, ok := strings.Cut(t.object, "/"); ok {
		t.kubeNamespace, t.object = namespace, name
	}
	return t
}

// namesOf returns the object names in kubectl-style arguments: "pods a b" gives a and b. It rejects ambiguous arguments
// such as "deployment ingress", where the name is also a built-in resource type.
func namesOf(args []string) ([]string, error) {
	resource, names := args[0], args[1:]
	if slices.ContainsFunc(names, func(name string) bool { return strings.ContainsAny(name, "/,") }) {
		return nil, nil
	}
	for _, name := range names {
		// "deployment ingress" may mean the deployment called ingress, or all deployments and all ingresses.
		if path, err := route.PathOf(objects.Resource(name)); err == nil && objects.IsBuiltin(path) {
			return nil, usageError{fmt.Errorf("%q could be an object name or a resource type: use %s/%s to select the "+
				"object, or %s,%s to select both resource types",
				name, resource, name, resource, name)}
		}
	}
	return names, nil
}

// objects returns a key range for each combination of resource and name. An empty name selects all objects of the
// resource.
func (f *historyFlags) objects(prefix route.Prefix, resources string, names []string) (all []target, err error) {
	for resource := range strings.SplitSeq(resources, ",") {
		path, err := route.PathOf(objects.Resource(resource))
		if err != nil {
			return nil, usageError{err}
		}
		for _, name := range names {
			t := f.target(prefix.Join(path), objects.ScopeOf(path), name)
			t.isCustom = !objects.IsBuiltin(path) || !strings.Contains(resource, ".") && objects.IsExperimental(path)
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
		return usageError{fmt.Errorf("cannot look up %q in all namespaces; set --namespace", name)}
	}
	return nil
}

func (t *target) setResource(resource string) {
	if t.resource = resource; t.fallback != nil {
		t.fallback.resource = resource
	}
}

// String returns a description for the user, such as "pods/web in namespace shop".
func (t *target) String() string {
	text := t.key
	switch {
	case t.resource != "":
		text = strings.TrimSuffix(t.resource+"/"+t.object, "/")
	case !t.explicit:
		text = "object"
	}
	if t.kubeNamespace != "" {
		text += " in namespace " + t.kubeNamespace
	}
	return printable([]byte(text))
}

func (f *historyFlags) selection(args []string, labelled string) ([]target, labels.Selector, error) {
	targets, err := f.targets(args)
	if err != nil {
		return nil, nil, err
	}
	selector, err := parseSelector(labelled)
	return targets, selector, err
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
		t.kubeNamespace, t.object = namespace, name
		return t
	}
	namespace := f.namespace
	if namespace == "" {
		namespace = "default"
	}
	switch {
	case scope == objects.ClusterWide, name == "" && f.allNamespaces:
		return in("")
	case scope == objects.Namespaced:
		return in(namespace)
	}
	t, fallback := in(namespace), in("")
	fallback.shallow = true
	t.fallback = &fallback
	return t
}

// historyReader reads the history of a member, either directly or through kube-apiserver.
type historyReader struct {
	conn *grpc.ClientConn
	kube *kubeHistory // nil if conn is set
	// local, if not nil, reads versions from a restored backup instead of a member.
	local func(target, func(*historypb.Version) error) error
	// ctx is the context for all calls to the member.
	ctx          context.Context //nolint:containedctx // It carries the credentials.
	serializable bool
	// onlyChanged lets the server leave out keys that have not changed since the start of the time range.
	onlyChanged bool
	// withAuthors asks the server for the users who wrote each version.
	withAuthors bool
	// from and to bound the time range to read. After the first response they are replaced by exact revisions, so that
	// later requests read the same range.
	from, to *historypb.Moment
	head     *historypb.Head
}

// open returns a reader for the history between the moments start and end. It resolves the custom resources in targets,
// and fails on an unknown resource or namespace.
func (f *historyFlags) open(cmd *cobra.Command, start, end string, targets []target) (*historyReader, error) {
	hr, err := f.connect(cmd, start, end)
	if err != nil {
		return nil, err
	}
	for i := range targets {
		if t := &targets[i]; t.isCustom {
			if err := hr.resolveCustomResource(f, t); err != nil {
				hr.close()
				return nil, err
			}
		}
	}
	prefix, err := route.ParsePrefix(f.etcdPrefix)
	if err == nil {
		err = hr.checkNames(prefix, targets)
	}
	if err != nil {
		hr.close()
		return nil, err
	}
	return hr, nil
}

func (f *historyFlags) connect(cmd *cobra.Command, from, to string) (*historyReader, error) {
	hr := &historyReader{serializable: f.consistency == "s"}
	now := time.Now()
	for _, m := range []struct {
		text string
		to   **historypb.Moment
	}{{from, &hr.from}, {to, &hr.to}} {
		var err error
		if *m.to, err = historyclient.ParseMoment(m.text, now); err != nil {
			return nil, usageError{err}
		}
	}
	if f.usesAPIServer() {
		prefix, err := route.ParsePrefix(f.etcdPrefix)
		if err != nil {
			return nil, usageError{err}
		}
		config, err := f.kube.config(cmd.ErrOrStderr())
		if err != nil {
			return nil, err
		}
		hr.ctx = cmd.Context()
		hr.kube, err = newKubeHistory(config, prefix)
		return hr, err
	}
	if err := f.client.fromEnv(cmd.Flags(), f.environ); err != nil {
		return nil, err
	}
	cfg, err := f.client.config(cmd.ErrOrStderr())
	if err != nil {
		return nil, err
	}
	cfg.AllowNoQuorum = hr.serializable
	hr.conn, err = dial.First(cmd.Context(), cfg, func(ctx context.Context, conn *grpc.ClientConn) error {
		hr.ctx = ctx
		return dial.CheckNotCorrupt(ctx, cfg, conn)
	})
	return hr, err
}

// resolveCustomResource updates t from the CustomResourceDefinition of t's resource. The lookup includes deleted
// definitions.
func (hr *historyReader) resolveCustomResource(f *historyFlags, t *target) error {
	all, err := hr.definitions(f, t.resource)
	isNamed := strings.Contains(t.resource, ".")
	switch {
	case isForbidden(err) && isNamed:
		// The user lacks permission to read CRDs, but gave a full name such as widgets.example.com. Trust that its CRD
		// exists.
		t.hasCRD = true
		return nil
	case (isForbidden(err) || err == nil && len(all) == 0) && objects.IsBuiltin(objects.Resource(t.resource)):
		return f.checkNamed(objects.ScopeOf(objects.Resource(t.resource)), t.object)
	case isForbidden(err):
		return fmt.Errorf("cannot look up resource %q without permission to read custom resource definitions; "+
			"use its full name (plural.group), such as widgets.example.com: %w", t.resource, err)
	case err != nil || len(all) == 0:
		return err
	case len(all) > 1:
		var names []string
		for _, c := range all {
			names = append(names, c.String())
		}
		return usageError{fmt.Errorf("%s is ambiguous: it may be %s", t.resource, strings.Join(names, " or "))}
	}
	prefix, err := route.ParsePrefix(f.etcdPrefix)
	if err != nil {
		return usageError{err}
	}
	c := all[0]
	*t = f.target(prefix.Join(c.Group+"/"+c.Plural), c.Scope, t.object)
	t.setResource(c.String())
	t.hasCRD = true
	return f.checkNamed(c.Scope, t.object)
}

func isForbidden(err error) bool {
	return status.Code(err) == codes.PermissionDenied || apierrors.IsForbidden(err)
}

// definitions searches the history of CRDs for the custom resources that match name. It includes every CRD that existed
// at some time between hr.from and now.
func (hr *historyReader) definitions(f *historyFlags, name string) (found []objects.CustomResource, err error) {
	prefix, err := route.ParsePrefix(f.etcdPrefix)
	if err != nil {
		return nil, usageError{err}
	}
	ask := *hr // The search needs a different time range, so use a copy of the reader.
	ask.to, ask.onlyChanged = nil, false
	look := func(definition string) error {
		of, err := f.objects(prefix, "customresourcedefinitions", []string{definition})
		if err != nil {
			return err
		}
		return ask.versions(of[0], func(v *historypb.Version) error {
			if obj, err := objects.Decode(v.Value); err == nil {
				if c, ok := objects.CustomResourceOf(obj, name); ok && !slices.Contains(found, c) {
					found = append(found, c)
				}
			}
			return nil
		})
	}
	// Reading all CRDs can be slow, so first look for one with exactly this name. CRDs are named plural.group.
	if strings.Contains(name, ".") {
		err = look(strings.ToLower(name))
	}
	if err == nil && len(found) == 0 {
		err = look("")
	}
	return found, err
}

func (hr *historyReader) close() {
	if hr.conn != nil {
		_ = hr.conn.Close()
	}
}

// versions calls fn for each version of each key in t's range, in key order.
func (hr *historyReader) versions(t target, fn func(*historypb.Version) error) error {
	found, err := hr.versionsOf(t, fn)
	if err == nil && !found && t.fallback != nil {
		_, err = hr.versionsOf(*t.fallback, fn)
	}
	return err
}

func (hr *historyReader) versionsOf(t target, fn func(*historypb.Version) error) (found bool, err error) {
	tell := func(v *historypb.Version) error {
		if rest, ok := strings.CutPrefix(string(v.Key), t.key); t.shallow && (!ok || strings.Contains(rest, "/")) {
			return nil
		}
		found = true
		return fn(v)
	}
	if hr.local != nil {
		err = hr.local(t, tell)
		return found, err
	}
	if hr.kube != nil {
		err = hr.kube.versions(hr.ctx, &t, hr.from, hr.to, hr.onlyChanged, hr.pinRevisions, tell)
		return found, err
	}
	ctx, cancel := context.WithCancel(hr.ctx)
	defer cancel()
	r := &historypb.VersionsRequest{
		Key: []byte(t.key), RangeEnd: []byte(t.end), Namespace: t.namespace, From: hr.from, To: hr.to, Serializable: hr.serializable,
		Changed: hr.onlyChanged, Authors: hr.withAuthors,
	}
	stream, err := historypb.NewHistoryClient(hr.conn).Versions(ctx, r)
	if err != nil {
		return false, err
	}
	for {
		msg, err := stream.Recv()
		switch {
		case errors.Is(err, io.EOF):
			return found, nil
		case status.Code(err) == codes.Unimplemented:
			return found, fmt.Errorf("the server has no History service: it is etcd, or an older Pebbledash: %w", err)
		case err != nil:
			return found, memberError{err}
		}
		if msg.Head != nil {
			hr.pinRevisions(msg.Head)
		}
		for _, v := range msg.Versions {
			if err := tell(v); err != nil {
				return found, err
			}
		}
	}
}

// pinRevisions fixes the reader's time range at the revisions h.From and h.To, so that later requests cover the same
// period.
func (hr *historyReader) pinRevisions(h *historypb.Head) {
	if hr.head != nil {
		h.Since, h.SinceTime = max(h.Since, hr.head.Since), max(h.SinceTime, hr.head.SinceTime)
		h.NotKept = slices.Compact(slices.Sorted(slices.Values(append(h.NotKept, hr.head.NotKept...))))
	}
	hr.head = h
	if h.From > 0 {
		hr.from = &historypb.Moment{At: &historypb.Moment_Revision{Revision: h.From}}
	}
	hr.to = &historypb.Moment{At: &historypb.Moment_Revision{Revision: max(h.To, 1)}}
}

// coverageNote returns a note for the user if the history begins too late for the requested range, or else "".
func (hr *historyReader) coverageNote() string {
	h := hr.head
	if h == nil || h.From >= h.Since {
		return ""
	}
	text := fmt.Sprintf("this member's history begins at revision %d", h.Since)
	if h.SinceTime > 0 {
		text += ", " + formatTime(h.SinceTime)
	}
	return text + "; other members may have older history (select one with --endpoints)"
}

// warnNotKept warns about each resource for which the member keeps no history.
func (hr *historyReader) warnNotKept(w io.Writer) {
	for _, name := range hr.head.GetNotKept() {
		if name == "*" {
			name = "most resources"
		}
		fmt.Fprintf(w, "warning: this member keeps no history of %s; their versions from before the last compaction are missing\n",
			printable([]byte(name)))
	}
}

// formatTime formats milliseconds since 1970 as local time.
func formatTime(ms int64) string {
	if ms == 0 {
		return "-"
	}
	return time.UnixMilli(ms).Format(time.DateTime)
}

// selectorFlag adds --selector.
func selectorFlag(cmd *cobra.Command) *string {
	return cmd.Flags().StringP("selector", "l", "", "Label selector, as in kubectl.")
}

func parseSelector(text string) (labels.Selector, error) {
	s, err := labels.Parse(text)
	if err != nil {
		return nil, usageError{fmt.Errorf("--selector: %w", err)}
	}
	return s, nil
}

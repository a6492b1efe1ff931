package historycmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/connect"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/subcommand"
	"github.com/pebbledash/pebbledash/gateway/historypb"
	"github.com/pebbledash/pebbledash/gateway/operators/v1alpha1"
	"github.com/pebbledash/pebbledash/storage/route"
)

// askPrefix returns the prefix of the control plane that the command is about.
func (f *historyFlags) askPrefix(hr *historyReader, notes io.Writer, targets []target) (route.Prefix, error) {
	given, err := route.ParsePrefix(cmp.Or(f.etcdPrefix, route.DefaultEtcdPrefix))
	if err != nil {
		return "", subcommand.UsageError{Err: err}
	}
	if hr.kube != nil {
		namespace := f.namespace
		for i := range targets {
			namespace = cmp.Or(namespace, targets[i].kubeNamespace)
		}
		stored := hr.kube.askPrefix(hr.ctx, namespace)
		if f.etcdPrefix != "" && stored != "" && stored != given {
			return "", fmt.Errorf("the kubeconfig's cluster has the prefix %s, not %s; leave out --etcd-prefix", stored, given)
		}
		hr.kube.prefix = cmp.Or(stored, given)
		return hr.kube.prefix, nil
	}
	configured, all, err := listPlanes(hr.ctx, hr.conn)
	if status.Code(err) == codes.Unimplemented {
		return "", errors.New("the server has no history, and is probably etcd")
	}
	if err != nil {
		return "", connect.MemberError{Err: err}
	}
	if f.etcdPrefix != "" {
		if (len(all) == 0 && configured.Matches(given)) || slices.Contains(all, given) {
			return given, nil
		}
		// The history may still have the keys of a deleted control plane.
		return given, hr.checkExists(prefixTarget(given.Root()), fmt.Errorf("the store has no keys below %s; leave out "+
			"--etcd-prefix, or choose from: %s", given, cmp.Or(route.Summarize(all), string(configured))))
	}
	if len(f.args) > 0 && !slices.ContainsFunc(f.args, func(arg string) bool { return !strings.HasPrefix(arg, "/") }) {
		// Keys name their control plane themselves.
		if i := slices.IndexFunc(all, func(p route.Prefix) bool { return strings.HasPrefix(f.args[0], p.Root()) }); i >= 0 {
			return all[i], nil
		}
		return cmp.Or(route.NewPlanes(configured).Of([]byte(f.args[0])), given), nil
	}
	prefix, err := route.Choose(configured, all)
	if err == nil && len(all) > 1 {
		fmt.Fprintf(notes, "note: the store has %d control planes; using %s\n", len(all), prefix.Flag())
	}
	if err == nil && len(all) == 0 {
		if ok, _, err := hr.mayExist(prefixTarget(prefix.Root())); !ok && err == nil {
			fmt.Fprintf(notes, "warning: the store has no keys below %s; if kube-apiserver has another prefix, set --etcd-prefix\n", prefix)
		}
	}
	return prefix, err
}

// listPlanes returns a member's --etcd-prefix, and the control planes that the user may read.
func listPlanes(ctx context.Context, conn *grpc.ClientConn) (configured route.Prefix, all []route.Prefix, err error) {
	resp, err := historypb.NewControlPlanesClient(conn).List(ctx, &historypb.ListControlPlanesRequest{})
	if err != nil {
		return "", nil, err
	}
	for _, text := range resp.Prefixes {
		p, err := route.ParsePrefix(text)
		if err != nil {
			return "", nil, err
		}
		all = append(all, p)
	}
	configured, err = route.ParsePattern(resp.Configured)
	return configured, all, err
}

// askPrefix returns the prefix of kube-apiserver's keys, or "" if it cannot be learned. The command's own request then
// reports the failure.
func (k *kubeHistory) askPrefix(ctx context.Context, namespace string) route.Prefix {
	// Every list has the prefix. A list that names no resource needs no right to any.
	options := metav1.ListOptions{FieldSelector: fields.Set{v1alpha1.FieldFrom: "now"}.AsSelector().String(), Limit: 1}
	list, err := k.list(ctx, cmp.Or(namespace, metav1.NamespaceDefault), options)
	if err != nil || list.History.EtcdPrefix == "" {
		return ""
	}
	prefix, _ := route.ParsePrefix(list.History.EtcdPrefix)
	return prefix
}

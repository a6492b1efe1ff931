package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/pflag"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/app/options"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/subcommand"
	"github.com/pebbledash/pebbledash/gateway/migrate"
	"github.com/pebbledash/pebbledash/gateway/objects"
	"github.com/pebbledash/pebbledash/storage/route"
)

// resourceFlags are the flags of "migrate" that name single resources.
type resourceFlags struct {
	names, overrides []string
	prefix           string
}

func (f *resourceFlags) add(fs *pflag.FlagSet) {
	options.ListVar(fs, &f.names, "resources", nil, "Move only these resources, such as events,leases, from the etcd that has them. "+
		"The new cluster may already serve others.")
	options.ListVar(fs, &f.overrides, "from-overrides", nil, "kube-apiserver's --etcd-servers-overrides, such as '/events#URL;URL'. "+
		"These resources are taken from those clusters, with the certificates and the user of --from.")
	fs.StringVar(&f.prefix, "etcd-prefix", route.DefaultEtcdPrefix, "kube-apiserver's --etcd-prefix, for --resources and --from-overrides.")
}

// apply sets the fields of cfg that describe single resources.
func (f *resourceFlags) apply(fs *pflag.FlagSet, from *sideFlags, cfg *migrate.Config) (err error) {
	cfg.OnlyResources = fs.Changed("resources")
	if cfg.EtcdPrefix, err = route.ParsePrefix(unquote(f.prefix)); err != nil {
		return err
	}
	for _, name := range elements(f.names) {
		r, err := parseResource(name, cfg.EtcdPrefix)
		if err != nil {
			return fmt.Errorf("--resources: %w", err)
		}
		cfg.Resources = withResource(cfg.Resources, r, cfg.EtcdPrefix)
	}
	for _, text := range elements(f.overrides) {
		r, err := parseOverride(text, cfg.EtcdPrefix, from)
		if err != nil {
			return fmt.Errorf("--from-overrides: %w", err)
		}
		cfg.Resources = withResource(cfg.Resources, r, cfg.EtcdPrefix)
	}
	if name := subcommand.FirstSet(fs, "resources from-overrides"); name != "" && len(cfg.Resources) == 0 {
		return fmt.Errorf("--%s must not be empty; give it a value, or leave it out", name)
	}
	return nil
}

// padding holds the blanks and quotation marks that a file or a variable may leave around a value.
const padding = " \t\r\n\"'"

func unquote(s string) string { return strings.Trim(s, padding) }

// elements returns the elements of a list flag, also if the whole list was in quotation marks.
func elements(list []string) (all []string) {
	for e := range strings.SplitSeq(strings.Join(list, ","), ",") {
		if e = unquote(e); e != "" {
			all = append(all, e)
		}
	}
	return all
}

// withResource adds a resource to the list. As in kube-apiserver, the last override of a resource counts.
func withResource(all []migrate.Resource, r migrate.Resource, prefix route.Prefix) []migrate.Resource {
	all = append(slices.DeleteFunc(all, func(other migrate.Resource) bool { return other.Name == r.Name }), r)
	if r.Name == "/services" {
		r.Prefix = prefix.Join("ranges") + "/" // kube-apiserver keeps the allocated addresses and ports with the services.
		all = append(all, r)
	}
	return all
}

// parseResource takes any spelling of a resource that an override can name.
func parseResource(spelling string, prefix route.Prefix) (migrate.Resource, error) {
	path, err := route.Resolve(spelling)
	if err != nil {
		return migrate.Resource{}, err
	}
	r, ok := objects.BuiltinResource(path)
	if !ok {
		return migrate.Resource{}, fmt.Errorf("%q is no resource that kube-apiserver can keep in a store of its own; check the spelling; "+
			"custom resources are always in --etcd-servers, and move with the whole cluster", spelling)
	}
	return migrate.Resource{Name: r.Group + "/" + r.Resource, Prefix: prefix.Join(path) + "/"}, nil
}

// parseOverride parses one element of kube-apiserver's --etcd-servers-overrides.
func parseOverride(text string, prefix route.Prefix, from *sideFlags) (migrate.Resource, error) {
	name, servers, _ := strings.Cut(text, "#")
	urls := strings.FieldsFunc(servers, func(c rune) bool { return strings.ContainsRune(";"+padding, c) })
	if len(urls) == 0 || strings.Contains(servers, "#") || strings.Contains(text, "@") {
		// The text is not repeated, because a URL may hold a password.
		return migrate.Resource{}, errors.New("write each as group/resource#URL;URL, without a user, and separate them by commas; " +
			"a shell needs quotation marks, as in '/events#https://a:2379;https://b:2379'")
	}
	name = unquote(name)
	r, err := parseResource(name, prefix)
	if err != nil {
		return r, err
	}
	// kube-apiserver refuses a name without a slash, so such a name can only be meant as the right one.
	if strings.Contains(name, "/") && name != r.Name {
		return r, fmt.Errorf("kube-apiserver ignores an override for %q; if it has that one, the resource is in --from, so leave it out; "+
			"otherwise write %s", name, r.Name)
	}
	for _, url := range urls {
		side := *from
		if isPlainURL(url) {
			side = sideFlags{} // As in kube-apiserver, one cluster may have TLS and the other none.
		}
		side.side = "from-overrides"
		if url, err = side.parseURL(url); err != nil {
			return r, errors.New(strings.TrimPrefix(err.Error(), "--from-overrides: "))
		}
		r.URLs = append(r.URLs, url)
	}
	return r, nil
}

// describeMoves returns a line for each move.
func describeMoves(moves []migrate.Move) string {
	var b strings.Builder
	for _, m := range moves {
		if m.FinalRevision == 0 {
			fmt.Fprintf(&b, "the move of %s from %s is not finished\n", m.Prefix, m.Source)
		} else {
			fmt.Fprintf(&b, "finished: %d keys below %s were moved from %s, as of its revision %d\n", m.Keys, m.Prefix, m.Source, m.FinalRevision)
		}
	}
	return b.String()
}

// printOverrides prints the result of a move of single resources, and kube-apiserver's overrides for it and for earlier ones.
func printOverrides(ctx context.Context, out io.Writer, cfg migrate.Config, done migrate.FinishResult) error {
	moves, err := migrate.Moves(ctx, cfg.To, 0)
	if err != nil {
		return fmt.Errorf("the resources are moved, but the flags for kube-apiserver are unknown; run this command again: %w", err)
	}
	var overrides []string
	for _, m := range moves {
		if r, err := parseResource(m.Name, cfg.EtcdPrefix); err == nil && r.Prefix == m.Prefix && m.FinalRevision > 0 {
			overrides = append(overrides, m.Name+"#"+strings.Join(cfg.To.URLs, ";"))
		}
	}
	_, err = fmt.Fprintf(out, "%sstart kube-apiserver with this flag now, and add any overrides that it has for other resources:\n"+
		"    --etcd-servers-overrides='%s'\n", describeMoves(done.Resources), strings.Join(overrides, ","))
	return err
}

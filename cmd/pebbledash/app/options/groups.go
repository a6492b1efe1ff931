package options

import (
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strings"

	"github.com/spf13/pflag"

	"github.com/pebbledash/pebbledash/gateway/controlplanes"
	"github.com/pebbledash/pebbledash/pkg/flagtext"
	"github.com/pebbledash/pebbledash/storage/route"
)

// GroupOptions configure the raft groups.
type GroupOptions struct {
	ResourceGroups string
	EtcdPrefix     string
	ListenURLs     GroupURLs
	SpreadLeaders  bool
	QuotaBytes     map[string]int64
	// PlaneQuotas is the value of --control-plane-quota-bytes.
	PlaneQuotas string
}

func newGroupOptions() *GroupOptions {
	return &GroupOptions{
		ResourceGroups: route.DefaultResourceGroups,
		EtcdPrefix:     route.DefaultEtcdPrefix,
	}
}

// AddFlags adds the flags for raft groups to fs.
func (o *GroupOptions) AddFlags(fs *pflag.FlagSet) {
	fs.StringVar(&o.ResourceGroups, "resource-groups", o.ResourceGroups,
		"Kubernetes resources that get their own raft group, separated by semicolons. Each has the form "+
			"resource#raft-group, as in widgets.example.com#widgets. If empty, all keys are in one raft group. Cannot "+
			"be changed after the cluster is created.")
	fs.StringVar(&o.EtcdPrefix, "etcd-prefix", o.EtcdPrefix,
		"Key prefix under which the resources in --resource-groups are stored. Must match kube-apiserver's --etcd-prefix. "+
			"A pattern such as /* or /clusters/* matches many control planes. If the flag is not set, an existing data directory keeps its prefix.")
	fs.StringVar(&o.PlaneQuotas, "control-plane-quota-bytes", "",
		"Quota of each Kubernetes control plane in the store, with exceptions by prefix, as in 1Gi,/large#4Gi. "+
			"A control plane that reaches its quota can only delete objects and renew leases; the others are not affected. "+
			"0 means no quota. \"pebbledash quota set\" overrides it without a restart.")
	fs.Var(&o.ListenURLs, "group-listen-client-urls",
		"Additional client URLs for each raft group, as group=url,group=url. Use them in kube-apiserver's "+
			"--etcd-servers-overrides. Every URL serves all keys, not only its group's keys. May be repeated.")
	fs.StringToInt64Var(&o.QuotaBytes, "group-quota-backend-bytes", nil,
		"Quotas of raft groups, as group=bytes,group=bytes. A group that reaches its quota refuses puts; other groups are not affected. "+
			"By default only events have one: half of what the other groups leave of --quota-backend-bytes. "+
			"\"pebbledash quota set\" overrides it without a restart.")
	fs.BoolVar(&o.SpreadLeaders, "spread-leaders", o.SpreadLeaders,
		"Distribute the groups' leaders over the members. By default one member leads all groups.")
}

// Validate returns an error for each problem with the options.
func (o *GroupOptions) Validate() []error {
	urls := URLs(o.ListenURLs.URLs())
	errs := urls.checkBind("group-listen-client-urls")
	if _, err := controlplanes.ParseQuotas(o.PlaneQuotas); err != nil {
		errs = append(errs, fmt.Errorf("--control-plane-quota-bytes: %w", err))
	}
	routes, err := route.Parse(o.ResourceGroups, o.EtcdPrefix)
	if err != nil {
		return append(errs, err)
	}
	var known []string
	for _, g := range routes.Groups() {
		known = append(known, g.Name)
	}
	for _, u := range o.ListenURLs.list() {
		if !slices.Contains(known, u.Group) {
			errs = append(errs, fmt.Errorf("--group-listen-client-urls: there is no group %q; --resource-groups defines %s",
				u.Group, strings.Join(known, ", ")))
		}
	}
	for _, name := range slices.Sorted(maps.Keys(o.QuotaBytes)) {
		if !slices.Contains(known, name) {
			errs = append(errs, fmt.Errorf("--group-quota-backend-bytes: there is no group %q; --resource-groups defines %s",
				name, strings.Join(known, ", ")))
		} else if o.QuotaBytes[name] <= 0 {
			errs = append(errs, fmt.Errorf("--group-quota-backend-bytes: the quota of group %q must be greater than 0, "+
				"not %d", name, o.QuotaBytes[name]))
		}
	}
	return errs
}

func (o *GroupOptions) applyTo(c *CompletedConfig) {
	c.EtcdPrefix = o.EtcdPrefix
	c.ResourceGroups = o.ResourceGroups
	c.PlaneQuotas, _ = controlplanes.ParseQuotas(o.PlaneQuotas)
	c.warnOf("control-plane-quota-bytes", append(c.PlaneQuotas.Warnings(), flagtext.WarningsOfSizes(o.PlaneQuotas)...))
	routes, warnings, _ := route.ParseWithWarnings(o.ResourceGroups, o.EtcdPrefix) // Validate has rejected invalid values.
	c.Routes = routes
	c.warnOf("resource-groups", warnings)
	c.GroupListenClientURLs = o.ListenURLs.list()
	c.SpreadLeaders = o.SpreadLeaders
	c.GroupQuotaBytes = o.QuotaBytes
}

// GroupURL is a URL on which to listen for the clients of one raft group.
type GroupURL struct {
	Group string
	URL   url.URL
}

// String returns u in its command-line form, group=url.
func (u GroupURL) String() string { return u.Group + "=" + u.URL.String() }

// GroupURLs is a sorted list without duplicates. Its Set method adds to the list, but Set("") clears the list.
type GroupURLs []GroupURL

// Set implements pflag.Value.
func (us *GroupURLs) Set(s string) error {
	if s == "" {
		*us = nil
		return nil
	}
	list := us.list()
	for part := range strings.SplitSeq(s, ",") {
		if part = strings.TrimSpace(part); part == "" {
			continue
		}
		group, raw, ok := strings.Cut(part, "=")
		if !ok || group == "" {
			return fmt.Errorf("%q is not of the form group=url", part)
		}
		u, err := parseURL(raw)
		if err != nil {
			return err
		}
		list = append(list, GroupURL{group, *u})
	}
	slices.SortFunc(list, func(a, b GroupURL) int { return strings.Compare(a.String(), b.String()) })
	*us = slices.CompactFunc(list, func(a, b GroupURL) bool { return a.String() == b.String() })
	return nil
}

// String implements pflag.Value.
func (us *GroupURLs) String() string {
	var list []string
	for _, u := range *us {
		list = append(list, u.String())
	}
	return strings.Join(list, ",")
}

// Type implements pflag.Value.
func (us *GroupURLs) Type() string { return "group=urls" }

// URLs returns the URLs without their groups, in the same order.
func (us *GroupURLs) URLs() []url.URL {
	urls := make([]url.URL, 0, len(*us))
	for _, u := range *us {
		urls = append(urls, u.URL)
	}
	return urls
}

// list returns a copy that the caller may keep.
func (us *GroupURLs) list() []GroupURL { return slices.Clone(*us) }

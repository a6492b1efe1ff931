package options

import (
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/pflag"

	"github.com/pebbledash/pebbledash/storage/member"
)

const (
	defaultPeerURL = "http://localhost:2380"

	clusterStateNew      = "new"
	clusterStateExisting = "existing"

	// maxMembers is the largest cluster size that etcd recommends.
	maxMembers = 7
)

// ClusterOptions describe the cluster that the member forms or joins.
type ClusterOptions struct {
	AdvertisePeerURLs URLs
	Join              URLs
	InitialCluster    string
	ClusterState      string
	ClusterToken      string

	AutoJoin            bool
	ForceNewCluster     bool
	StrictReconfigCheck bool
	MaxLearners         int

	// defaulted is set if InitialCluster was derived from other flags.
	defaulted bool
	// isOverridden is set if Join has taken the place of a given InitialCluster.
	isOverridden bool
	// hasJoinFlag is set if --join was given, even without a URL.
	hasJoinFlag bool
}

func newClusterOptions() *ClusterOptions {
	return &ClusterOptions{
		AdvertisePeerURLs: mustURLs(defaultPeerURL),
		ClusterState:      clusterStateNew,
		ClusterToken:      "etcd-cluster",

		StrictReconfigCheck: true,
		MaxLearners:         1,
	}
}

// AddFlags registers the flags for these options with fs.
func (o *ClusterOptions) AddFlags(fs *pflag.FlagSet) {
	fs.Var(&o.AdvertisePeerURLs, "initial-advertise-peer-urls", "URLs at which other members reach this one.")
	fs.Var(&o.Join, "join",
		"Peer URLs of a running cluster. A member without data adds itself to it, votes when it has caught up, and never "+
			"founds a cluster. It needs the cluster's --initial-cluster-token, and takes its quota unless it has one. "+
			"Takes the place of --initial-cluster and --initial-cluster-state, and can stay for good.")
	fs.StringVar(&o.InitialCluster, "initial-cluster", o.InitialCluster,
		"Members of a new cluster, as name=url,name=url; up to 7. (default ${name}=${initial-advertise-peer-urls})")
	fs.StringVar(&o.ClusterState, "initial-cluster-state", o.ClusterState,
		"\"new\" for a new cluster, \"existing\" to join one. Ignored if the data directory already holds a member.")
	fs.StringVar(&o.ClusterToken, "initial-cluster-token", o.ClusterToken,
		"Name of the cluster; distinguishes clusters that were started with the same URLs.")
	fs.BoolVar(&o.AutoJoin, "auto-join", o.AutoJoin,
		"Let a member without data add itself to an existing cluster, and vote when it has caught up. Set it on all "+
			"members, and only with peer certificates: every peer can then join. Needs --auto-repair.")
	fs.BoolVar(&o.ForceNewCluster, "force-new-cluster", o.ForceNewCluster,
		"Make this member the only member of its cluster, after the other members are permanently lost. Set this flag "+
			"for one start only, and never start the other members with their old data.")
	fs.BoolVar(&o.StrictReconfigCheck, "strict-reconfig-check", o.StrictReconfigCheck,
		"Refuse membership changes that would cause a loss of quorum.")
	fs.IntVar(&o.MaxLearners, "max-learners", o.MaxLearners, "Maximum number of learners.")
}

// applyJoin drops the flags that --join takes the place of.
func (o *ClusterOptions) applyJoin() {
	if len(o.Join) > 0 && o.InitialCluster != "" && !o.defaulted {
		o.InitialCluster = ""
		o.isOverridden = true
	}
}

// Complete fills in the values that depend on other flags.
func (o *ClusterOptions) Complete(name string) {
	if o.InitialCluster == "" {
		o.InitialCluster = member.FormatPeerURLs(name, Strings(o.AdvertisePeerURLs))
		o.defaulted = true
	}
}

// Validate returns an error for each problem with these options. The argument is the value of --name.
func (o *ClusterOptions) Validate(name string) []error {
	var errs []error
	if len(o.AdvertisePeerURLs) == 0 {
		errs = append(errs, errors.New("--initial-advertise-peer-urls must not be empty"))
	}
	errs = append(errs, o.AdvertisePeerURLs.checkAdvertised("initial-advertise-peer-urls")...)
	errs = append(errs, o.Join.checkAdvertised("join")...)
	// A script's variable may be empty by mistake. The member would found a cluster of its own.
	if o.hasJoinFlag && len(o.Join) == 0 {
		errs = append(errs, errors.New("--join has no URL: give it the peer URL of a running member; the first member of a new "+
			"cluster starts without the flag"))
	}
	if o.ClusterState != clusterStateNew && o.ClusterState != clusterStateExisting {
		errs = append(errs, fmt.Errorf("--initial-cluster-state must be %q or %q, not %q",
			clusterStateNew, clusterStateExisting, o.ClusterState))
	}
	errs = append(errs, checkRange("max-learners", o.MaxLearners, 0, maxMembers)...)
	return append(errs, o.validateInitialCluster(name)...)
}

func (o *ClusterOptions) validateInitialCluster(name string) []error {
	if len(o.AdvertisePeerURLs) == 0 || name == "" || o.InitialCluster == "" {
		// There is nothing to check here. A missing name or URL is reported elsewhere, and without --initial-cluster
		// the members are found by discovery.
		return nil
	}
	if strings.ContainsAny(name, ",=") {
		return []error{fmt.Errorf("--name %q must not contain a comma or an equals sign", name)}
	}
	initial, err := member.ParseInitialCluster(o.InitialCluster, o.ClusterToken)
	if err != nil && o.defaulted {
		return []error{fmt.Errorf("--initial-advertise-peer-urls: %w", err)}
	}
	if err != nil {
		return []error{fmt.Errorf("--initial-cluster: %w", err)}
	}
	// An existing cluster may exceed maxMembers, for example while a learner replaces one of seven members.
	if len(initial.Members) > maxMembers && o.ClusterState != clusterStateExisting {
		return []error{fmt.Errorf("--initial-cluster names %d members; a new cluster can have at most %d, and works best with 3 or 5",
			len(initial.Members), maxMembers)}
	}
	if _, err := initial.Member(name); err != nil {
		return []error{fmt.Errorf("--initial-cluster %q has no entry for this member, whose --name is %q", o.InitialCluster, name)}
	}
	return nil
}

func (o *ClusterOptions) applyTo(c *CompletedConfig) {
	c.AdvertisePeerURLs = o.AdvertisePeerURLs.list()
	c.InitialCluster = o.InitialCluster
	c.InitialClusterIsDefault = o.defaulted
	if initial, err := member.ParseInitialCluster(o.InitialCluster, o.ClusterToken); err == nil {
		c.InitialCluster = formatInitialCluster(initial)
	}
	c.InitialClusterToken = o.ClusterToken
	c.NewCluster = o.ClusterState == clusterStateNew && len(o.Join) == 0
	c.JoinURLs = o.Join.list()
	if o.isOverridden {
		c.Warnings = append(c.Warnings, "--initial-cluster has no effect with --join")
	}
	c.AutoJoin = o.AutoJoin
	c.ForceNewCluster = o.ForceNewCluster
	c.StrictReconfigCheck = o.StrictReconfigCheck
	c.MaxLearners = o.MaxLearners
}

// formatInitialCluster formats c as name=url,name=url, sorted by name and then by URL.
func formatInitialCluster(c member.InitialCluster) string {
	var parts []string
	for _, m := range c.Members {
		parts = append(parts, member.FormatPeerURLs(m.Name, m.PeerURLs))
	}
	return strings.Join(parts, ",")
}

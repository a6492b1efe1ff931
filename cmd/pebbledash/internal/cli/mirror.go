package cli

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	cliflag "k8s.io/component-base/cli/flag"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/app/options"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/display"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/subcommand"
	"github.com/pebbledash/pebbledash/gateway/migrate"
)

const (
	// mirrorEnv begins the names of a mirror's variables. Those that begin with etcdEnv may be meant for the etcd beside it.
	mirrorEnv = "PEBBLEDASH_MIRROR_"
	etcdEnv   = "ETCD_"

	// clusterFlagNames are the flags that a mirror obeys only after its promotion.
	clusterFlagNames = "wal-dir force-new-cluster join auto-join discovery discovery-srv discovery-endpoints"
)

// mirrorFlags are the flags of "mirror".
type mirrorFlags struct {
	member   *options.Options
	all      *pflag.FlagSet
	sections cliflag.NamedFlagSets

	from         sideFlags
	compareEvery time.Duration
	snapshotRate int64
	// isCertAuthImplied is set if --client-cert-auth is on only by default.
	isCertAuthImplied bool
	admitsAll         bool
	// isOnKubeadm is set if kubeadm's files have stood in for flags.
	isOnKubeadm bool
	// isRestoring is set if "restore" reads the flags. The directory then needs no data.
	isRestoring bool
}

func (f *mirrorFlags) add(to *pflag.FlagSet) {
	f.member = options.New()
	f.all = to
	f.sections = addSections(to, f.member)
	own := pflag.NewFlagSet("mirror", pflag.ContinueOnError)
	f.from.add(own, "from", "the cluster to mirror")
	own.Lookup("from-user").Annotations = map[string][]string{"classified": {"true"}}
	own.DurationVar(&f.compareEvery, "compare-every", 0, "Time between two comparisons of the mirror's hash with the source's. "+
		`Each makes one member of the source read all its data. By default only "mirror compare" compares.`)
	own.Int64Var(&f.snapshotRate, "snapshot-rate", 32<<20, "Bytes a second at which a snapshot of the source is replayed (0 for no limit). "+
		"Its download is never slowed.")
	own.BoolVar(&f.admitsAll, "admit-all-certs", false, "Admit every certificate of the source's authority. "+
		"Set it only if the source has no revocation list and no allowed names.")
	to.AddFlagSet(own)
	f.sections.Order = append([]string{"mirror"}, f.sections.Order...)
	f.sections.FlagSets["mirror"] = own
	for name, value := range map[string]string{"name": "mirror", "quota-backend-bytes": "-1"} {
		flag := to.Lookup(name)
		flag.DefValue = value
		_ = flag.Value.Set(value) // Both values are valid.
	}
	to.Lookup("data-dir").Usage = "Directory of the mirror's data. Required."
}

// newMirrorCommand returns the command "mirror".
func newMirrorCommand(run runFunc, environ []string) *cobra.Command {
	cmd := subcommand.New("mirror", "Keep a live copy of an etcd, for history, undo, backups and as a standby")
	cmd.Long = `Runs a member that follows an etcd or a Pebbledash, and writes nothing there. History, undo, find,
the console and backups work on it. It takes no writes until it is promoted.

  pebbledash mirror --from=https://10.0.0.1:2379 --from-cacert=ca.crt \
      --from-cert=client.crt --from-key=client.key --data-dir=/var/lib/pebbledash-mirror

On a control-plane node of kubeadm it needs only --data-dir. If the source asks for a certificate or
a password, so does the mirror. It admits only the certificates that the source is known to admit, such
as --from-cert. Name others with --client-cert-allowed-cn, --client-crl-file or --admit-all-certs.

It listens on 127.0.0.1: for clients on port 2479, for peers on 2480, for metrics on 2481, and with the
console on 2483.

After its promotion the same command line starts an ordinary member, which others can join. Then give
it --join too. With that flag an empty directory is repaired from them, and begins no new mirror.

It takes a member's flags. It ignores ETCD_ variables, which may be meant for the source. Set
` + mirrorEnv + `FROM_USER for --from-user, and so on.`
	cmd.Args = subcommand.NoArguments
	var f mirrorFlags
	f.add(cmd.Flags())
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		if f.member.Global.Version {
			return printVersion(cmd.OutOrStdout())
		}
		cfg, err := f.config(environ)
		if err != nil {
			return err
		}
		return run(cmd.Context(), cfg)
	}
	cmd.AddCommand(newMirrorStatus(environ), newMirrorCompare(environ), newMirrorPromote(environ), newMirrorReset(environ))
	cmd.Long += commandsTitle + "\n"
	for _, c := range cmd.Commands() {
		cmd.Long += fmt.Sprintf("\n  %-8s  %s", c.Name(), c.Short)
	}
	cliflag.SetUsageAndHelpFunc(cmd, f.sections, display.ColumnsOf(os.Stdout))
	return cmd
}

// config returns the configuration of the mirror's member. It changes no file.
func (f *mirrorFlags) config(environ []string) (*options.CompletedConfig, error) {
	warnings, err := f.applyEnv(environ)
	if err == nil {
		err = f.check(environ)
	}
	if err != nil {
		return nil, subcommand.ConfigError{Err: err}
	}
	dir, err := f.readDir()
	if err != nil {
		return nil, fmt.Errorf("--data-dir: %w", err)
	}
	if err := f.defaultSource(!dir.IsPromoted && !dir.IsEarlier); err != nil {
		return nil, subcommand.ConfigError{Err: err}
	}
	mirror := &migrate.MirrorConfig{
		DataDir: f.member.Member.DataDir, IsPromoted: dir.IsPromoted, SnapshotRate: f.snapshotRate, CompareEvery: f.compareEvery,
	}
	// A promoted mirror only looks out for the source's return, and must start without its files.
	if mirror.From, err = f.from.endpoint(); err != nil && !dir.IsPromoted && (!dir.IsEarlier || len(f.from.urls) > 0) {
		return nil, err
	}
	hasPeerURLs := f.all.Changed("listen-peer-urls")
	hasPeerPort, err := f.defaultListeners(dir)
	if err != nil {
		return nil, subcommand.ConfigError{Err: err}
	}
	cfg, err := completeConfig(f.member, f.all, f.sections, warnings)
	if err != nil {
		return nil, err
	}
	if err := f.checkMember(cfg, dir); err != nil {
		return nil, subcommand.ConfigError{Err: err}
	}
	if dir.IsPromoted && !dir.HasData && cfg.NewCluster && !f.all.Changed("join") && !f.isRestoring {
		return nil, fmt.Errorf("the promoted mirror in %s has no data, and would begin an empty store; check that its volume is mounted, "+
			"or name the other members with --join; a new mirror needs another directory", mirror.DataDir)
	}
	if !hasPeerPort {
		cfg.ListenPeerURLs = nil
	}
	mirror.NeedsCert = cfg.TLS.TrustedCAFile != ""
	if mirror.Admission, err = f.admission(cfg, dir); err != nil {
		return nil, subcommand.ConfigError{Err: err}
	}
	mirror.Admission.LacksPeerPort = !hasPeerPort
	mirror.Admission.HasDefaultPeerPort = !hasPeerURLs
	cfg.Mirror = mirror
	cfg.MirrorClientFlags = f.clientFlags(cfg, &mirror.Admission)
	if f.isOnKubeadm {
		cfg.MirrorKubeconfig = filepath.Join(kubeadmDir, "admin.conf")
	}
	return cfg, nil
}

// readDir describes the data directory. A promoted mirror that has lost its notes, or all its files, must stay a member.
func (f *mirrorFlags) readDir() (migrate.DirInfo, error) {
	dir, err := migrate.ReadDirInfo(f.member.Member.DataDir)
	hasGrown := dir.HasPeers || (!dir.HasData && f.all.Changed("join"))
	if hasGrown && !dir.IsPromoted {
		dir.IsPromoted = true
		// An empty value would pass for an older release's, which has admitted all.
		if dir.Admitted == "" && f.from.certFile == "" {
			dir.Admitted = migrate.AdmittedNamed
		}
		dir.Admitted = cmp.Or(dir.Admitted, migrate.AdmittedOwn)
	}
	return dir, err
}

// applyEnv sets flags from the mirror's variables.
func (f *mirrorFlags) applyEnv(environ []string) (warnings []string, err error) {
	var own, ignored []string
	asMembers := strings.NewReplacer(mirrorEnv, etcdEnv, strings.ToLower(mirrorEnv), strings.ToLower(etcdEnv))
	for _, e := range environ {
		// ApplyEnv deals with names in lower case, and with what precedes a name in an environment file.
		name, value, _ := strings.Cut(e, "=")
		if renamed := asMembers.Replace(name); renamed != name {
			own = append(own, renamed+"="+value)
		} else if strings.HasPrefix(name, etcdEnv) {
			ignored = append(ignored, name)
		}
	}
	rename := strings.NewReplacer(etcdEnv, mirrorEnv, strings.ToLower(etcdEnv), strings.ToLower(mirrorEnv))
	if warnings, err = options.ApplyEnv(f.all, own); err != nil {
		return nil, errors.New(rename.Replace(err.Error()))
	}
	for i, text := range warnings {
		warnings[i] = rename.Replace(text)
	}
	if len(ignored) > 0 {
		warnings = append(warnings, fmt.Sprintf("ignoring %s; a mirror's variables begin with %s", strings.Join(ignored, ", "), mirrorEnv))
	}
	return warnings, nil
}

// check returns an error for flags that no mirror can obey.
func (f *mirrorFlags) check(environ []string) error {
	dataDir := f.member.Member.DataDir
	switch {
	case f.member.Global.ConfigFile != "":
		return fmt.Errorf("a mirror reads no --%s, which may be etcd's; use flags, or variables that begin with %s", options.ConfigFileFlag, mirrorEnv)
	case dataDir == "":
		return errors.New("--data-dir is required; give the mirror a directory of its own")
	case f.compareEvery < 0 || f.snapshotRate < 0:
		return errors.New("--compare-every and --snapshot-rate must not be negative")
	}
	for _, name := range []string{etcdEnv + "DATA_DIR", etcdEnv + "WAL_DIR"} {
		if etcds, _ := subcommand.LookupEnv(environ, name); etcds != "" && isSameDir(etcds, dataDir) {
			return fmt.Errorf("--data-dir=%s is etcd's directory, says %s; give the mirror a directory of its own", dataDir, name)
		}
	}
	return nil
}

func isSameDir(a, b string) bool {
	resolve := func(path string) string {
		if target, err := filepath.EvalSymlinks(path); err == nil {
			path = target
		}
		return absolute(path)
	}
	return resolve(a) == resolve(b)
}

// checkMember returns an error if the member would not be alone, or would serve clients that the source turns away.
func (f *mirrorFlags) checkMember(cfg *options.CompletedConfig, dir migrate.DirInfo) error {
	if f.needsCert(dir) {
		for _, u := range append(cfg.GroupListenClientURLs.URLs(), cfg.ListenClientURLs...) {
			if !options.Secure(u) {
				return fmt.Errorf("the source asks for a certificate, but anybody could read its Secrets at %s; "+
					"use https, or allow that with --client-cert-auth=false", u.String())
			}
		}
	}
	if dir.IsPromoted {
		return nil
	}
	if name := subcommand.FirstSet(f.all, clusterFlagNames); name != "" {
		return fmt.Errorf("a mirror takes --%s only after its promotion", name)
	}
	for entry := range strings.SplitSeq(cfg.InitialCluster, ",") {
		if !strings.HasPrefix(entry, cfg.Name+"=") || !cfg.NewCluster {
			return errors.New("a mirror has one member, and joins no cluster; remove --initial-cluster and --initial-cluster-state")
		}
	}
	return nil
}

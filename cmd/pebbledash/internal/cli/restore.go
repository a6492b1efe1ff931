package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/app/options"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/backupcmd"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/connect"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/subcommand"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/preflight"
	"github.com/pebbledash/pebbledash/gateway/migrate"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/route"
)

// resolveTimeout limits how long the command resolves the member's own peer URLs.
const resolveTimeout = 10 * time.Second

// restoreFlags are the flags of "restore" that do not describe its source.
type restoreFlags struct {
	isJoining    bool
	id, name, on string
	peers        []string
}

func newRestore(environ []string, version string) *cobra.Command {
	cmd := subcommand.New("restore SNAPSHOT | --at=MOMENT | --join [-- FLAGS OF THE MEMBER]", "Restore a cluster on one member, and let the others join it")
	cmd.Long = `Stop all members. Restore one of them from a snapshot, or from a moment of a backup repository. Run
the command with --join on each other machine. Then start all members, with the flags that they had:

    pebbledash restore /var/backups/snapshot.db     # on one machine
    pebbledash restore --join                       # on each other

The restored member begins a new cluster alone. The others wait for it, and join it. The old data of
each member moves to member/stray/, and stays until you delete it. The command refuses while the member
runs, or while the other members have a quorum. If it is interrupted, run it again.

It finds the member's flags in the files of systemd or kubeadm. Elsewhere give them after "--", or as
ETCD_ variables that include ETCD_DATA_DIR. Run it as root, or as the member's user.`
	source := backupcmd.AddSource(cmd, environ, version)
	var f restoreFlags
	fs := cmd.Flags()
	fs.BoolVar(&f.isJoining, "join", false, "Only set this member's data aside. At its next start it joins the restored member.")
	fs.StringVar(&f.id, "id", "", "Name of this restore, the same for all members. A member that belongs to it, or did before a later restore, is not changed. "+
		"Without the flag, a member that was restored within a day is not changed, and the command fails.")
	fs.StringVar(&f.name, "name", "", "Name of the member, if this machine has several.")
	fs.StringVar(&f.on, "on", "", "Name of the member to restore. For all others the command acts as with --join.")
	options.ListVar(fs, &f.peers, "peers", nil, "Peer URLs of other members, comma-separated, if neither this member's flags nor its old data name them.")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		path, err := f.check(cmd, args)
		if err != nil {
			return err
		}
		c, manifest, err := f.findMember(cmd, args, environ)
		if err != nil {
			return err
		}
		f.isJoining = f.isJoining || (f.on != "" && f.on != c.Name)
		s, err := f.begin(cmd, c, manifest)
		if errors.Is(err, member.ErrRepeated) && f.id != "" {
			_, err = fmt.Fprintln(cmd.OutOrStdout(), err)
			return err
		}
		if err != nil {
			return err
		}
		if f.isJoining {
			err = s.Join()
		} else {
			err = source.Restore(cmd, path, c, s)
		}
		if err := errors.Join(err, s.Close()); err != nil {
			return err
		}
		return f.report(cmd, c, s)
	}
	return cmd
}

// check checks the command line, and returns the path of the snapshot, or "".
func (f *restoreFlags) check(cmd *cobra.Command, args []string) (path string, err error) {
	if dash := cmd.ArgsLenAtDash(); dash >= 0 {
		args = args[:dash]
	}
	for _, name := range []string{"at", "id", "name", "on"} {
		if flag := cmd.Flag(name); flag.Changed && strings.TrimSpace(flag.Value.String()) == "" {
			return "", subcommand.UsageError{Err: fmt.Errorf("--%s must not be empty; give it a value, or leave it out", name)}
		}
	}
	if len(f.peers) > 0 {
		if f.peers, err = member.ParseURLs(f.peers); err != nil {
			return "", subcommand.UsageError{Err: fmt.Errorf("--peers: %w", err)}
		}
	}
	switch other := subcommand.FirstSet(cmd.Flags(), "join at"); {
	case other == "" && len(args) == 1 && args[0] != "":
		return args[0], nil
	case other == "":
		return "", subcommand.UsageError{Err: errors.New("expected one snapshot file, --at for a moment of a repository, or --join")}
	case len(args) > 0:
		return "", subcommand.UsageError{Err: fmt.Errorf("--%s takes no argument, but got %q; peer URLs belong in --peers", other, args[0])}
	}
	return "", nil
}

// findMember returns the member's configuration, with its directories as this process sees them.
func (f *restoreFlags) findMember(cmd *cobra.Command, args, environ []string) (*options.CompletedConfig, preflight.Manifest, error) {
	const remedy = "give the member's flags after \"--\", or as ETCD_ variables"
	manifest := preflight.Manifest{Environ: environ}
	origin := "the given flags"
	locate := func(path string) string { return path }
	dataDir, _ := subcommand.LookupEnv(environ, "ETCD_DATA_DIR")
	file, _ := subcommand.LookupEnv(environ, "ETCD_CONFIG_FILE")
	switch dash := cmd.ArgsLenAtDash(); {
	case dash >= 0:
		manifest.Args = args[dash:]
	case dataDir != "" || file != "":
		origin = "the ETCD_ variables"
	default:
		m, err := connect.LocalStore(cmd, f.name)
		switch {
		case err != nil:
			return nil, manifest, fmt.Errorf("%w; set --name, or %s", err, remedy)
		case m == nil:
			return nil, manifest, fmt.Errorf("found no such member in the files of systemd or kubeadm: run this on the member's machine, or %s", remedy)
		case m.DropIn != "":
			return nil, manifest, fmt.Errorf("%s may change the settings of %s: %s", m.DropIn, m, remedy)
		}
		manifest = m.Manifest
		if m.Kind == connect.KindMirror {
			manifest.Args = append([]string{"mirror"}, manifest.Args...)
		}
		origin = m.Origin
		locate = func(path string) string { return manifest.HostPath(m.Abs(path)) }
	}
	c, err := memberConfigOf(cmd.Context(), manifest)
	if err != nil {
		return nil, manifest, subcommand.ConfigError{Err: fmt.Errorf("the member would not start with %s: %s", origin, err.Error())}
	}
	if c.Mirror != nil {
		// The restore must not make a mirror's directory, or fill one that would follow its source again.
		if dir, err := migrate.ReadDirInfo(c.DataDir); err != nil || !dir.IsPromoted {
			return nil, manifest, errors.Join(err, fmt.Errorf("%s holds no promoted mirror: restore another member; a mirror "+
				"with an empty directory and --join needs no command", c.DataDir))
		}
	}
	if f.name != "" && f.name != c.Name {
		return nil, manifest, subcommand.UsageError{Err: fmt.Errorf("--name is %q, but %s name the member %q", f.name, origin, c.Name)}
	}
	for _, dir := range []*string{&c.DataDir, &c.WALDir} {
		given := *dir
		if given == "" {
			continue
		}
		if *dir = locate(given); *dir == "" || manifest.IsTemporary(given) {
			return nil, manifest, fmt.Errorf("%s does not keep %s in a folder of this machine: run the command where that volume is mounted, and %s", origin, given, remedy)
		}
	}
	fmt.Fprintf(cmd.ErrOrStderr(), "note: using member %s (%s), with its data in %s\n", c.Name, origin, c.DataDir)
	return c, manifest, nil
}

// memberConfigOf is like configOf, but the arguments may begin with the command "mirror".
func memberConfigOf(ctx context.Context, m preflight.Manifest) (*options.CompletedConfig, error) {
	if len(m.Args) == 0 || m.Args[0] != "mirror" {
		return configOf(ctx, m)
	}
	fs := pflag.NewFlagSet("", pflag.ContinueOnError)
	fs.SetOutput(io.Discard)
	f := mirrorFlags{isRestoring: true}
	f.add(fs)
	if err := fs.Parse(options.DoubleDash(fs, m.Args[1:])); err != nil {
		return nil, err
	}
	if fs.NArg() > 0 {
		return nil, fmt.Errorf("%q is no flag", fs.Arg(0))
	}
	return f.config(m.Environ)
}

// checkPeerURLs returns an error if the flags give the member two different addresses. A member with data ignores both flags, so
// one of them may be out of date.
func checkPeerURLs(ctx context.Context, c *options.CompletedConfig) error {
	initial, err := member.ParseInitialCluster(c.InitialCluster, c.InitialClusterToken)
	if _, missing := initial.Member(c.Name); err != nil || missing != nil {
		return nil // Only --initial-advertise-peer-urls counts then.
	}
	ctx, cancel := context.WithTimeout(ctx, resolveTimeout)
	defer cancel()
	if err := initial.CheckAdvertised(ctx, c.Name, options.Strings(c.AdvertisePeerURLs), member.ResolveTCP); err != nil {
		return subcommand.ConfigError{Err: fmt.Errorf("%s: give the member its present peer URL in both flags", err.Error())}
	}
	return nil
}

// begin locks the member's directory, and asks the other members.
func (f *restoreFlags) begin(cmd *cobra.Command, c *options.CompletedConfig, manifest preflight.Manifest) (*member.Succession, error) {
	if c.ForceNewCluster {
		return nil, subcommand.ConfigError{Err: errors.New("the member has --force-new-cluster, and would remove the others at each start: remove that flag")}
	}
	if !f.isJoining {
		if err := checkPeerURLs(cmd.Context(), c); err != nil {
			return nil, err
		}
	}
	dial, err := peerDialOf(c, manifest)
	if err != nil {
		return nil, fmt.Errorf("cannot read the peer certificates, with which this command asks the other members: %w", err)
	}
	return member.BeginSuccession(cmd.Context(), member.Config{
		DataDir: c.DataDir, WALDir: options.AbsoluteWALDir(c.WALDir), Name: c.Name, InitialName: c.InitialName,
		PeerURLs: options.Strings(c.AdvertisePeerURLs), InitialCluster: c.InitialCluster, ClusterToken: c.InitialClusterToken,
		JoinURLs: options.Strings(c.JoinURLs), PeerTLS: dial.TLS, PeerLocalAddr: c.PeerLocalAddr,
	}, f.id, f.isJoining, f.peers)
}

// report says what has happened to the old data, and what comes next.
func (f *restoreFlags) report(cmd *cobra.Command, c *options.CompletedConfig, s *member.Succession) error {
	if s.HasDroppedAlarms {
		fmt.Fprintln(cmd.ErrOrStderr(), "warning: the old cluster had alarms, which are not restored; if it was CORRUPT, check the data")
	}
	if s.Routes != nil {
		prefix := s.Routes.EtcdPrefix()
		if c.HasPrefixFlag() || prefix == "" {
			prefix = c.EtcdPrefix
		}
		if ofFlags, err := route.Parse(c.ResourceGroups, prefix); err != nil || !ofFlags.Equal(s.Routes) {
			fmt.Fprintf(cmd.ErrOrStderr(), "warning: the backup has the raft groups %q; give all members the --resource-groups and "+
				"--etcd-prefix of the cluster that it was taken from\n", s.Routes)
		}
	}
	text := ""
	if s.Aside != "" {
		text = fmt.Sprintf("the old data is in %s, until you delete it\n", s.Aside)
	}
	switch {
	case f.isJoining:
		text += fmt.Sprintf("start %s; it waits for the restored member, and joins it\n", c.Name)
	case f.on != "":
	default:
		text += fmt.Sprintf("run \"pebbledash restore --join\" on the machines of the other members, with any --id that you gave here; then start %s and them\n", c.Name)
	}
	_, err := fmt.Fprint(cmd.OutOrStdout(), text)
	return err
}

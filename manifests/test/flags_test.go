package manifests

import (
	"bytes"
	"errors"
	"fmt"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/app/options"
	"github.com/spf13/pflag"
	"github.com/stretchr/testify/require"
	utilerrors "k8s.io/apimachinery/pkg/util/errors"
)

// complete calls Complete and Validate on the options, as the server does after it has parsed its flags.
func complete(o *options.Options, flags *pflag.FlagSet) error {
	return utilerrors.NewAggregate(o.Complete(flags.Changed).Validate())
}

func newFlags() (*options.Options, *pflag.FlagSet) {
	o := options.New()
	flags := pflag.NewFlagSet("pebbledash", pflag.ContinueOnError)
	for _, set := range o.Flags().FlagSets {
		flags.AddFlagSet(set)
	}
	return o, flags
}

func parseFlags(args []string) error {
	o, flags := newFlags()
	if err := flags.Parse(args); err != nil {
		return err
	}
	if flags.NArg() > 0 {
		return fmt.Errorf("%q is not a flag", flags.Arg(0))
	}
	return complete(o, flags)
}

// lines returns the lines of a file that are neither empty nor comments.
func lines(content string) []string {
	var all []string
	for line := range strings.Lines(content) {
		if line = strings.TrimSpace(line); line != "" && !strings.HasPrefix(line, "#") {
			all = append(all, line)
		}
	}
	return all
}

func checkFlags(_ *testing.T, content string) error { return parseFlags(lines(content)) }

// checkEnv checks a member's environment file.
func checkEnv(_ *testing.T, content string) error {
	o, flags := newFlags()
	for _, line := range lines(content) {
		if !strings.HasPrefix(line, "ETCD_") {
			return fmt.Errorf("%q is not an ETCD_ variable", line)
		}
	}
	warnings, err := options.ApplyEnv(flags, lines(content))
	if err != nil {
		return err
	}
	if len(warnings) > 0 {
		return errors.New(strings.Join(warnings, ", "))
	}
	// Every member must have the same --initial-cluster.
	if got := flags.Lookup("initial-cluster").Value.String(); got != "m1=https://10.0.0.1:2380,m2=https://10.0.0.2:2380,m3=https://10.0.0.3:2380" {
		return fmt.Errorf("the cluster is %s", got)
	}
	return complete(o, flags)
}

// checkServerFlags lets kube-apiserver parse the flags. It adds --version, so that kube-apiserver exits after parsing.
func checkServerFlags(t *testing.T, content string) error {
	t.Helper()
	server, err := exec.LookPath("kube-apiserver")
	if err != nil {
		t.Skip("there is no kube-apiserver in PATH; make manifests installs one")
	}
	args := append(lines(content), "--version")
	out, err := exec.CommandContext(t.Context(), server, args...).CombinedOutput()
	if err != nil {
		return fmt.Errorf("%w: %s", err, bytes.SplitN(out, []byte("\n"), 2)[0])
	}
	if !bytes.HasPrefix(out, []byte("Kubernetes v")) {
		return fmt.Errorf("kube-apiserver says %q", out)
	}
	return checkOverrides(args)
}

// checkOverrides checks the syntax of --etcd-servers-overrides against kube-apiserver's documentation.
func checkOverrides(args []string) error {
	for _, arg := range args {
		list, ok := strings.CutPrefix(arg, "--etcd-servers-overrides=")
		if !ok {
			continue
		}
		for override := range strings.SplitSeq(list, ",") {
			if !regexp.MustCompile(`^[a-z0-9.]*/[a-z]+#https://[\d.]+:\d+(;https://[\d.]+:\d+)*$`).MatchString(override) {
				return fmt.Errorf("%q is not a valid override", override)
			}
		}
	}
	return nil
}

// TestOverrides checks that kube-apiserver's --etcd-servers-overrides names the ports that the member listens on.
func TestOverrides(t *testing.T) {
	overrides := read(t, root+"/kube-apiserver/overrides.flags")
	sockets := regexp.MustCompile(`(\w+)=(https://10\.0\.0\.1:\d+)`).FindAllStringSubmatch(
		read(t, root+"/kube-apiserver/overrides.pebbledash.flags"), -1)
	groups := 0
	for _, s := range sockets {
		if group, url := s[1], s[2]; group == "events" || group == "leases" || group == "pods" {
			require.Contains(t, overrides, "/"+group+"#"+url)
			groups++
		}
	}
	require.Equal(t, 3, groups)
}

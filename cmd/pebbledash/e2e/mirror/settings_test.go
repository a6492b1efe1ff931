package mirror

import (
	"context"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestVariablesAsPeopleWriteThem(t *testing.T) {
	begin(t)
	s := startSource(t, sourceConfig{hasAuth: true})
	const prefix = "PEBBLEDASH_MIRROR_"
	address := strings.TrimPrefix(s.links[s.members[0]].url, "http://")
	for _, env := range [][]string{
		{prefix + "FROM=" + address, prefix + `FROM_USER="root:` + password + `"`},
		{"export " + prefix + `FROM="` + address + `" `, "\ufeff" + prefix + "FROM_USER= 'root:" + password + "'\r"},
	} {
		m := newMirror(t, nil)
		m.env = env
		m.start()
		m.logIn()
		m.awaitInStep(s)
		m.stop()
	}

	// These characters may belong to a password.
	for _, login := range []string{"root:" + password + " ", `root:"` + password + `"`} {
		m := newMirror(t, nil, "--from="+address)
		m.env = []string{prefix + "FROM_USER=" + login}
		m.start()
		await(t, "the log to name the cause", func(context.Context) error { return m.checkLogged("a blank, a line break or a quotation mark") })
		require.NotContains(t, m.log(), password)
		m.stop()
	}

	for _, flags := range [][]string{nil, {"--from=localhost"}, {"--from=unix:///run/etcd"}, {"--from=http://" + address, "--from-cacert=ca.crt"}} {
		_, err := try(t, target.Path, newMirror(t, nil, flags...).commandLine()...)
		require.ErrorContains(t, err, "exit status 64")
	}
}

package sim

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

var update = flag.Bool("update", false, "regenerate "+tableFile)

// guarantee is a row of the table. The tests field is a comma-separated list of "PACKAGE TEST".
type guarantee struct{ operation, consistency, fault, result, tests string }

const (
	simSeeds = "sim TestSeeds"
	simBoth  = "sim TestSeeds, sim TestMutants"

	// tableFile is the generated document, relative to the repository root. The links in it are
	// relative to its directory.
	tableFile = "docs/cluster/consistency.md"
	concepts  = "concepts.md"

	repoRoot = "../../../../.."
)

var guarantees = []guarantee{
	{"delete, TTL", "ONE, QUORUM, ALL", "any", "The key is removed once no version that it overwrote remains anywhere. " +
		"It is not removed while one of its replicas or fallbacks is down.", simBoth + ", node TestReaping"},
	{"delete, TTL", "linearizable", "any", "The key and its register are removed once all replicas agree that it is dead. " +
		"A delayed attempt of an earlier write is not applied afterwards.", simBoth + ", register TestReapingWalks, node TestReaping"},
	{"any", "linearizable", "any", "The key's version never decreases, even across deletion, expiry and reaping. " +
		"No two linearizable writes get the same version.",
		simBoth + ", register TestReapingWalks, node TestReaping"},
	{"put, delete", "ONE, QUORUM, ALL", "none",
		"An acknowledged write is the value, is a sibling, or was replaced by a write that had no context or whose context covered it.",
		"sim TestSeeds, chaos TestChaos"},
	{"put, delete without a context", "QUORUM or ALL after QUORUM or ALL", "any",
		"The write replaces every write that was acknowledged before it started, unless one of the two responses names a fallback. " +
			"Two concurrent writes never erase each other.", simBoth + ", quorum TestOverwriteReplacesAcknowledgedVersions, quorum TestConcurrentOverwrites"},
	{"get", "QUORUM or ALL after QUORUM or ALL", "none",
		"The get sees every write that was acknowledged before it started, unless one of the two responses names a fallback.", simSeeds},
	{"get with a staleness bound", "ONE, QUORUM, ALL", "any",
		"The result is one that the same get could have returned had it started at most the bound earlier. The bound does not extend a TTL.",
		simBoth + ", clienttest TestStalenessDoesNotAddUp"},
	{"get", "QUORUM", "concurrent write",
		"The get returns the new or the old value, and a later get may return the old value again. QUORUM is not linearizable.", simSeeds},
	{"put, get", "QUORUM", "one node killed, paused or partitioned", "Operations continue, and hints are delivered when the node is back.", "chaos TestChaos"},
	{"any write", "any", "all nodes crash at once", "With the default `sync` setting, no acknowledged write is lost.",
		simBoth + ", chaos TestKillAllKeepsWrites"},
	{"any write", "any", "a coordinator or a fallback crashes or loses its directory",
		"The replicas converge without a manual repair once all nodes are back.", simBoth},
	{"put", "QUORUM", "partition", "A side with too few nodes for QUORUM can write at ONE. Writes from both sides become siblings.",
		"chaos TestBothSidesOfAPartition"},
	{"put, delete", "ONE, QUORUM, ALL", "lost reply",
		"The outcome is UNKNOWN. A retry with the same ticket takes effect at most once, however late it arrives. " +
			"It never brings back an overwritten value, and never replaces a later write. A retry without a ticket is a new write.",
		simBoth + ", quorum TestRepeatedStore, quorum TestDelayedStoreKeepsNewerValue, clienttest TestOnlyWriterWithPauses"},
	{"put, delete with a ticket", "ONE, QUORUM, ALL", "a reaping round has begun since the reservation",
		"The attempt is not applied, and fails with TICKET_EXPIRED.", simBoth + ", quorum TestExpiredTicket, service TestTicketExpires"},
	{"any write", "any", "the outcome is UNKNOWN", "The gRPC code is UNKNOWN, which retry policies do not repeat. No FAILED write has that code.",
		simBoth + ", service TestUnknownOutcomeIsNotRetryable"},
	{"put, delete", "ONE, QUORUM, ALL", "the key has 100 siblings",
		"Only a write whose context covers none of them fails, with TOO_MANY_SIBLINGS. Expired siblings do not count.", simBoth + ", service TestSiblingLimit"},
	{"any", "in a last-write-wins namespace", "concurrent writes", "A read returns only the latest value. No write is refused for siblings.",
		simBoth + ", service TestLastWriteWins"},
	{"get, put, delete", "linearizable", "none, crash, pause, partition, clock skew",
		"All operations are totally ordered, and each takes effect between its start and its end.", simBoth + ", chaos TestChaos"},
	{"transaction", "linearizable", "any", "It is strictly serializable, and takes effect at most once. No read sees a write of one that aborts.",
		simBoth + ", txn TestExplore, chaos TestTransactions"},
	{"transaction", "linearizable", "the coordinator dies",
		"Its keys are writable again within 3 s in simulated time, if they and its slot have majorities.", "sim TestDeadCoordinator, sim TestUnavailableSlot"},
	{"any", "linearizable", "only a minority is reachable",
		"Once the node has detected that, the operation fails immediately with FAILED, and the error names the reachable nodes.",
		"linear TestOperateInMinority, chaos TestMinority"},
	{"any", "linearizable", "the first owner is killed or hangs", "Another node executes the operation, within a second in simulated time.",
		"linear TestFirstOwnerKilled, linear TestFirstOwnerHangs, linear TestFailover, clienttest TestUpdateFailover"},
	{"compare-and-swap, Update", "linearizable", "64 clients contend for one key", "No client starves. Each update finishes within 5 s in simulated time.",
		"linear TestContentionIsFair, clienttest TestContendingUpdates"},
	{"get", "linearizable", "a write ended as UNKNOWN", "Once a get has returned the write, it stays committed. " +
		"A get first completes a write that may have been decided.", "sim TestMutants, register TestScopes"},
	{"failed compare-and-swap", "linearizable", "any", "It is ordered like a get, and returns only decided values.", "sim TestMutants, register TestScopes"},
	{"put, compare-and-swap, delete", "linearizable", "lost reply",
		"The outcome is UNKNOWN. A retry with the same operation ID and `since` takes effect at most once.", simBoth},
	{"put, delete with a context", "linearizable", "another client has written since the read",
		"It fails with MISMATCH and returns the current value. Without a context, it replaces any value.", "service TestLinearizable"},
	{"compare-and-swap", "linearizable", "the key has siblings",
		"A swap by value fails with SIBLINGS. A swap by context replaces all siblings.", "service TestCompareAndSwap"},
	{"any", "linearizable", "TTL with clock skew", "A value expires when the register decides that it has, and is then expired for all clients.",
		"service TestLinearizableTTL, client TestDecided"},
	{"any", "any", "one wrong clock",
		"No expiry moves by more than max-clock-offset, if the offset can be measured. The node stops coordinating, keeps serving as a replica, " +
			"and recovers once its clock is corrected.",
		"sim TestSeeds, sim TestMutants, clockoffset TestOneWrongClock, clockoffset TestNeverEarly, node TestWrongClock"},
	{"put, compare-and-swap, delete", "linearizable", "the client retries on several nodes",
		"The client reports a failure or a mismatch only if no attempt can still take effect.", "client TestConditions"},
	{"Update in the Go client", "linearizable", "concurrent writers", "Every update takes effect. The callback runs again after a conflict. " +
		"If the caller opts in, the callback may see a value that has not committed yet.", "service TestClientLinearizable, chaos TestCounter"},
	{"operation status", "linearizable", "after UNKNOWN", "The write committed, or it is aborted and will never take effect. " +
		"HISTORY_EXPIRED means that the write is too old to tell, or that the key may have been reaped.", simBoth + ", linear TestAbortedStatusIsFinal"},
	{"compare-and-swap increments", "linearizable", "crash, pause, partition", "Each increment takes effect once.", "sim TestSeeds, chaos TestCounter"},
	{"any", "linearizable after QUORUM or ALL", "any",
		"The operation sees every write that was acknowledged before it started, unless that write's response names a fallback.",
		simBoth + ", linear TestSwapSeesEventualWrite"},
	{"get", "linearizable", "a majority stores the same versions durably, and no ballot or expiry is undecided",
		"The get writes nothing.", "sim TestGetOfPlainPutWritesNothing, linear TestGetWritesNothing, register TestGetUnderStandingPromise"},
	{"get", "linearizable", "only a minority has an eventual write", "Once a get has returned the write, every later majority sees it.",
		simBoth + ", linear TestGetNeverReturnsLess"},
	{"put, delete", "eventual, after linearizable operations", "only a minority is reachable", "The key is as writable as before.",
		"sim TestSwapKeepsKeyWritable, quorum TestKeyWithRegisterStaysWritable"},
	{"put, delete", "eventual", "concurrent linearizable write",
		"The write may become a sibling, which later linearizable operations return. It is never dropped.",
		simBoth + ", quorum TestOverwritesRaceWithLinearizableWrite"},
	{"get, scan", "QUORUM or ALL after linearizable", "any",
		"The read sees every linearizable write that was acknowledged before it started, unless its response names a fallback. " +
			"If it cannot confirm the latest write, it fails.",
		simBoth + ", quorum TestReadsSeeLinearizableWrites, quorum TestUnlearnedWriteAfterCrash, chaos TestChaos"},
	{"get, scan", "ONE after linearizable", "any", "The read returns only decided values and eventual writes. The result may be stale. " +
		"Once all nodes are back, every replica learns each acknowledged write.",
		"sim TestSeeds, sim TestUnannouncedWriteIsLearned, quorum TestEventualGetOfKeyWithRegister"},
	{"any", "in a namespace with `promote: always`", "any", "Every operation is linearizable, whatever level it asks for.",
		"sim TestSeeds, service TestNamespaceAlways"},
	{"any", "linearizable", "a node lost its directory or was restored from an old copy",
		"The node takes part in Paxos again only after it has copied its registers from its peers.",
		"register TestReplacedNodeForgetsAcceptedValue, sim TestMutants, register TestMutants, chaos TestDisks"},
	{"put, get, delete", "any", "nodes join, leave or are replaced",
		"Operations continue. The new owners have all earlier acknowledged writes before reads switch to them.", simBoth + ", chaos TestTopology"},
	{"any", "linearizable", "the key's owners change", "The register is copied to the new owners before they take over.",
		simBoth + ", register TestScopes, register TestMutants, chaos TestLinearTopology"},
	{"any", "any", "a new owner loses its directory before reads switch to it",
		"It copies all records and registers again.", "sim TestSeeds, topology TestLossAfterStream"},
	{"any", "any", "a node comes back while it is being removed as dead",
		"Once it has reached a peer, the node serves no clients, even at ONE.", "topology TestRemovedDeadNodeReturns"},
	{"any", "any", "the metadata store is unavailable",
		"Operations [usually](concepts.md#behavior-under-failure) continue, and nodes start from their cached topology. The topology cannot change.",
		"sim TestSeeds, chaos TestMetadataDown"},
}

const tableHeader = "# Consistency guarantees\n\n" +
	"`go test ./distrib/node/internal/testing/sim -run TestTable -update` generates this page.\n" +
	"[Cluster concepts](" + concepts + ") explains its terms.\n\n" +
	"| operation | consistency | fault | guarantee | tested by |\n" +
	"|---|---|---|---|---|\n"

// tableFooter is the text after the table.
const tableFooter = `
A [backup](../operating/backup.md#what-a-backup-contains), [healing](../operating/runbook.md#corrupt-file) and a
[change of the replication factor](../operating/deploy.md#change-the-replication-factor) keep these guarantees. A
[restore](../operating/backup.md#restore-a-backup), a [forced recovery](../operating/runbook.md#lost-etcd-quorum) and
[accepting a loss](../operating/runbook.md#corrupt-file) do not.
`

// TestTable checks that tableFile matches the guarantees above, and that each named test exists.
func TestTable(t *testing.T) {
	file := filepath.Join(repoRoot, tableFile)
	var b strings.Builder
	b.WriteString(tableHeader)
	for _, g := range guarantees {
		var links []string
		for name := range strings.SplitSeq(g.tests, ", ") {
			pkg, test, _ := strings.Cut(name, " ")
			link, err := filepath.Rel(filepath.Dir(file), fileOf(t, pkg, test))
			require.NoError(t, err)
			links = append(links, fmt.Sprintf("[%s.%s](%s)", pkg, test, filepath.ToSlash(link)))
		}
		fmt.Fprintf(&b, "| %s | %s | %s | %s | %s |\n", g.operation, g.consistency, g.fault, g.result, strings.Join(links, ", "))
	}
	b.WriteString(tableFooter)
	if *update {
		require.NoError(t, os.WriteFile(file, []byte(b.String()), 0o666))
	}
	got, err := os.ReadFile(file)
	require.NoError(t, err)
	require.Equal(t, b.String(), string(got), "%s is out of date; rerun this test with -update", tableFile)
}

// fileOf returns the path of the file that defines a test in the named package under distrib.
func fileOf(t *testing.T, pkg, test string) string {
	for _, parent := range []string{"distrib", "distrib/internal/*", "distrib/node/internal", "distrib/node/internal/*"} {
		files, err := filepath.Glob(filepath.Join(repoRoot, parent, pkg, "*_test.go"))
		require.NoError(t, err)
		for _, f := range files {
			text, err := os.ReadFile(f)
			require.NoError(t, err)
			if strings.Contains(string(text), "\nfunc "+test+"(t *testing.T)") {
				return f
			}
		}
	}
	t.Fatalf("package %s has no test %s", pkg, test)
	return ""
}

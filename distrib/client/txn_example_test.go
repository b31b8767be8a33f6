package client_test

import (
	"context"
	"errors"
	"fmt"

	"github.com/cambiumdb/cambium/distrib/client"
)

// This example creates a user together with an index entry that keeps the email address unique.
func ExampleClient_Txn() {
	c := connect()
	defer c.Close()

	for _, user := range []string{"member:1", "member:2"} {
		result, err := c.Txn(context.Background(), []client.TxnItem{
			{Key: []byte("email:ada@example.com"), If: &client.Expected{Absent: true}, Value: []byte(user)},
			{Key: []byte(user), Value: []byte("Ada")},
		}, client.TxnOptions{})
		check(err)
		if result.Applied {
			fmt.Println("created", user)
			continue
		}
		owner, err := result.Items[0].Current.Value()
		check(err)
		fmt.Printf("the address belongs to %s\n", owner)
	}
	// Output:
	// created member:1
	// the address belongs to member:1
}

// After the outcome Unknown, the error has all that TxnStatus needs.
func ExampleClient_TxnStatus() {
	c := connect()
	defer c.Close()
	ctx := context.Background()

	items := []client.TxnItem{{Key: []byte("pending:7"), Delete: true}, {Key: []byte("done:7"), Value: []byte("shipped")}}
	_, err := c.Txn(ctx, items, client.TxnOptions{})
	status := client.Committed
	if e, ok := errors.AsType[*client.Error](err); ok && e.Outcome == client.Unknown {
		status, err = c.TxnStatus(ctx, e.Items, e.OpID, e.Since)
	}
	check(err)
	fmt.Println(status)
	// Output: COMMITTED
}

package client_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strconv"

	"github.com/cambiumdb/cambium/distrib/client"
)

// transfer moves an amount from one account to another.
func transfer(ctx context.Context, c *client.Client, from, to []byte, amount int) error {
	if bytes.Equal(from, to) {
		return errors.New("the accounts must differ")
	}
	return c.UpdateMany(ctx, [][]byte{from, to}, func(accounts []*client.Item) ([]client.TxnWrite, error) {
		source, err1 := balance(accounts[0])
		target, err2 := balance(accounts[1])
		if err := errors.Join(err1, err2); err != nil {
			return nil, err
		}
		if source < amount {
			return nil, fmt.Errorf("%s has only %d", from, source)
		}
		return []client.TxnWrite{
			{Key: from, Value: []byte(strconv.Itoa(source - amount))},
			{Key: to, Value: []byte(strconv.Itoa(target + amount))},
		}, nil
	}, client.TxnOptions{})
}

func balance(account *client.Item) (int, error) {
	value, err := account.Value()
	if err != nil {
		return 0, err
	}
	return strconv.Atoi(string(value))
}

// A transfer changes both accounts or neither, and never overdraws one.
func Example_transfer() {
	c := connect()
	defer c.Close()
	ctx := context.Background()

	alice, bob := []byte("account:alice"), []byte("account:bob")
	_, err := c.Txn(ctx, []client.TxnItem{{Key: alice, Value: []byte("100")}, {Key: bob, Value: []byte("0")}}, client.TxnOptions{})
	check(err)

	check(transfer(ctx, c, alice, bob, 70))
	fmt.Println(transfer(ctx, c, alice, bob, 70))

	// A transaction without writes reads all of its keys at one moment.
	result, err := c.Txn(ctx, []client.TxnItem{{Key: alice}, {Key: bob}}, client.TxnOptions{})
	check(err)
	for _, item := range result.Items {
		n, err := balance(item.Current)
		check(err)
		fmt.Printf("%s %d\n", item.Current.Key, n)
	}
	// Output:
	// account:alice has only 30
	// account:alice 30
	// account:bob 70
}
